package oncegate

import (
	"context"
	"encoding/pem"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestSilentConnectionsAreNotReused(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the default TLS configuration must trust the test server through SSL_CERT_FILE")
	}
	var silent sync.Map
	var opening, opened sync.WaitGroup
	respond := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.ReadAll(r.Body)
		if strings.HasSuffix(r.URL.Path, "/open") {
			silent.Store(r.RemoteAddr, true)
			opening.Done()
			opening.Wait()
		} else if _, isSilent := silent.Load(r.RemoteAddr); isSilent {
			<-r.Context().Done()
			panic(http.ErrAbortHandler) // A return would send a 200, which can beat the timeout.
		}
		_, _ = io.WriteString(w, `{"state": "completed"}`)
	}
	server := httptest.NewUnstartedServer(http.HandlerFunc(respond))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	roots := filepath.Join(t.TempDir(), "roots.pem")
	block := &pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}
	expect(t, os.WriteFile(roots, pem.EncodeToMemory(block), 0o600), nil)
	t.Setenv("SSL_CERT_FILE", roots)

	sender, _ := newTransport(Config{Endpoints: []string{server.URL}, APIKey: "dev"})
	opening.Add(3)
	opened.Add(3)
	for range 3 {
		go func() {
			defer opened.Done()
			_, err := sender.send("/open", nil, time.Minute)
			expect(t, err, nil)
		}()
	}
	opened.Wait()
	_, err := sender.send("/complete", nil, 50*time.Millisecond)
	expect(t, errors.Is(err, context.DeadlineExceeded), true)
	_, err = sender.send("/complete", nil, 10*time.Second)
	expect(t, err, nil)
}

func TestRefusedClaimNamesItsCauseAndNeedsNoRelease(t *testing.T) {
	server := httptest.NewServer(nil)
	server.Close()
	client, _ := New(Config{Endpoints: []string{server.URL}, APIKey: "dev"})
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	send, tries := client.protocol.send, 0
	client.protocol.send = func(path string, body []byte, timeout time.Duration) (reply, error) {
		if tries++; tries == 2 {
			cancel()
		}
		return send(path, body, timeout)
	}
	_, err := Run(ctx, client, "jobs", "k", 1, returning(0, nil))
	expect(t, errors.Is(err, context.Canceled) && errors.Is(err, ErrUnavailable), true)
	if !strings.Contains(err.Error(), "refused") {
		t.Errorf("the cause is missing from %q", err)
	}
	expect(t, client.Close(), nil)
	expect(t, tries, 2)
}
