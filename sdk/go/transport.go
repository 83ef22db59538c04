package oncegate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// responseMax is well above the largest batch response.
const responseMax = 64 << 20

// reply is the response to a call, or to one item of a batch.
type reply struct {
	Status     int             `json:"status"`
	Body       json.RawMessage `json:"body"`
	RetryAfter int             `json:"retry_after"`

	// results are the items of a batch.
	results []reply
}

// sender makes one try of a call. After an error, the call may or may not have been applied.
type sender func(path string, body []byte, timeout time.Duration) (reply, error)

// notConnected is the error of a try that had no connection, and so was certainly not applied.
type notConnected struct{ error }

// transport sends single HTTP requests, and moves to the next endpoint when one fails.
type transport struct {
	endpoints []string
	apiKey    string
	client    *http.Client
	current   atomic.Int64
}

func newTransport(config Config) (*transport, error) {
	t := &transport{apiKey: strings.TrimSpace(config.APIKey)}
	if t.apiKey == "" || !printable.MatchString(t.apiKey) {
		return nil, errorf(ErrRejected, "APIKey must be printable ASCII and not empty")
	}
	for _, endpoint := range config.Endpoints {
		parsed, err := url.Parse(endpoint)
		if err != nil || parsed.Host == "" || parsed.Scheme != "http" && parsed.Scheme != "https" {
			return nil, errorf(ErrRejected, "%q is not an http:// or https:// URL", endpoint)
		}
		t.endpoints = append(t.endpoints, strings.TrimRight(endpoint, "/"))
	}
	if len(t.endpoints) == 0 {
		return nil, errorf(ErrRejected, "Endpoints must have at least one URL")
	}
	// HTTP/2 would keep using a connection on which a call has timed out.
	http1 := cmp.Or(config.TLS.Clone(), &tls.Config{})
	http1.NextProtos = []string{"http/1.1"}
	t.client = &http.Client{
		// Connections are not limited: a renewal must not wait for one behind new claims.
		Transport: &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			TLSClientConfig:     http1,
			TLSHandshakeTimeout: 10 * time.Second,
			MaxIdleConnsPerHost: 32,
			IdleConnTimeout:     30 * time.Second,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error {
			return http.ErrUseLastResponse
		},
	}
	return t, nil
}

func (t *transport) send(path string, body []byte, timeout time.Duration) (reply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var wasConnected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { wasConnected.Store(true) },
	})
	index := t.current.Load()
	got, err := t.post(ctx, t.endpoints[index]+"/v1/claims"+path, body)
	if err != nil && !wasConnected.Load() {
		err = notConnected{err}
	} else if err != nil {
		t.client.CloseIdleConnections() // Each of them could cost another timeout.
	}
	failed := func(it reply) bool { return it.Status >= http.StatusInternalServerError }
	if err != nil || failed(got) || slices.ContainsFunc(got.results, failed) {
		t.current.CompareAndSwap(index, (index+1)%int64(len(t.endpoints)))
	}
	return got, err
}

func (t *transport) post(ctx context.Context, target string, body []byte) (reply, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, target, bytes.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	request.Header.Set("Authorization", "Bearer "+t.apiKey)
	request.Header.Set("Content-Type", "application/json")
	response, err := t.client.Do(request)
	if err != nil {
		return reply{}, err
	}
	defer response.Body.Close()
	got := reply{Status: response.StatusCode}
	if got.Body, err = io.ReadAll(io.LimitReader(response.Body, responseMax)); err != nil {
		return reply{}, fmt.Errorf("%s: %w", target, err)
	}
	var shape struct {
		State     string
		Results   []reply
		Retryable *bool
	}
	err = json.Unmarshal(got.Body, &shape)
	isSuccess := got.Status < http.StatusMultipleChoices
	if err != nil || isSuccess && shape.State == "" && shape.Results == nil ||
		!isSuccess && shape.Retryable == nil {
		return reply{}, fmt.Errorf("%s: HTTP %d is not from the claims API", target, got.Status)
	}
	got.results = shape.Results
	got.RetryAfter, _ = strconv.Atoi(response.Header.Get("Retry-After")) // Absent means zero.
	return got, nil
}
