package oncegate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

// bodyMax is the largest body that any operation stores.
const bodyMax = 1 << 20

// Middleware executes POST and PATCH requests once per caller and idempotency key. The server
// applies the gateway's rules, and the middleware relays its decisions. Put it after
// authentication, and before anything that reads the body.
type Middleware struct {
	Client *Client
	// Caller returns the authenticated user's stable ID, or "" for an anonymous request. Replays
	// do not reach the handler, so it must rely only on verified credentials.
	Caller func(*http.Request) string
	// IgnoreCase and IgnoreTrailingSlash describe a router that, unlike [http.ServeMux], gives
	// /Orders or /orders/ to the handler of /orders.
	IgnoreCase, IgnoreTrailingSlash bool
}

// Handler protects next. A protected request's context has its [Grant]. It ends at its deadline or
// when the grant is lost, but not when the client disconnects.
func (m Middleware) Handler(next http.Handler) http.Handler {
	return (&JournaledMiddleware{middleware: m}).Handler(next)
}

// WithJournal declares that the handlers of these routes keep a journal, which operations with
// journal = "required" demand. It takes the place of [Journal.Handler]. It panics if there is no
// route, or if one is not written as in the policy.
func (m Middleware) WithJournal(journal *Journal, routes ...string) *JournaledMiddleware {
	return &JournaledMiddleware{middleware: m, journal: journal, routes: core.ParseRoutes(routes)}
}

// JournaledMiddleware is the result of [Middleware.WithJournal].
type JournaledMiddleware struct {
	middleware Middleware
	journal    *Journal
	routes     core.RouteList
}

// Handler protects next as [Middleware.Handler] does, and lets it call [Journal.Begin].
func (m *JournaledMiddleware) Handler(next http.Handler) http.Handler {
	if m.middleware.Client == nil || m.middleware.Caller == nil {
		panic("oncegate: Middleware needs a Client and a Caller")
	}
	return mount(m.middleware.Client.protocol.log, m.serve, next)
}

func (m *JournaledMiddleware) serve(w http.ResponseWriter, sent *http.Request, next http.Handler) {
	// An outer wrapper of the journal has read a header that the client may have forged.
	ctx, outer := core.DetachSlot(sent.Context())
	r := sent.Clone(ctx)
	defer core.RemoveUploads(sent, r)
	r.Header.Del("Idempotency-Fence")
	r.Header.Del("Idempotency-Attempt")
	next = m.withSlot(outer, next)

	switch r.Method {
	case http.MethodPost, http.MethodPatch:
		m.middleware.protect(w, r, m.declared(r), next)
		return
	case http.MethodPut, http.MethodDelete:
		if r.Header["Idempotency-Key"] != nil || r.Header["X-Idempotency-Key"] != nil {
			w.Header().Set("Idempotency-Status", "ignored")
		}
	}
	r.Header.Del(core.JournalHeader)
	next.ServeHTTP(w, r)
}

// declared returns the journal that the request's handler keeps, or nil.
func (m *JournaledMiddleware) declared(r *http.Request) *Journal {
	if m.journal == nil {
		return nil
	}
	whole, _, _ := strings.Cut(r.RequestURI, "?")
	if m.routes.Match(r.Method, core.SentPath(r.URL)) ||
		whole != "" && m.routes.Match(r.Method, whole) {
		return m.journal
	}
	return nil
}

// withSlot gives next the journal that the cluster has confirmed, in place of the outer one.
func (m *JournaledMiddleware) withSlot(outer *core.Slot, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !outer.ServeInside(m.journal.core(), m.declared(r) != nil, w, r, next) {
			WriteNothingSent(w, r)
		}
	})
}

func (m Middleware) protect(
	w http.ResponseWriter, r *http.Request, declared *Journal, next http.Handler,
) {
	body, err := peekBody(r)
	if err != nil && !errors.Is(err, errBodyConsumed) {
		status := http.StatusBadRequest
		if errors.As(err, new(*http.MaxBytesError)) {
			status = http.StatusRequestEntityTooLarge
		}
		http.Error(w, http.StatusText(status), status)
		return
	}
	caller := m.Caller(r)
	if !utf8.ValidString(caller) {
		// JSON would give different callers the same name.
		err = errors.New("the caller's ID is not valid UTF-8")
	}
	ctx, end, closed := m.Client.protocol.inFlight.begin(r.Context())
	defer end()
	err = cmp.Or(err, closed)
	var held *lease
	var decided decision
	if err == nil {
		c := m.claim(r, caller, body)
		declared.declareIn(r.Context(), c)
		held, decided, err = c.acquire(ctx)
	}
	if held != nil && hosts.CurrentStack().IsInTransaction() {
		// Only the claim shows whether the request is protected.
		held.release()
		err = errMiddlewareInTransaction
	}
	if r.Header.Del(core.JournalHeader); decided.Journal != "" {
		r.Header.Set(core.JournalHeader, decided.Journal)
	}
	switch {
	case details(err).Kind == ErrUnavailable:
		m.Client.failure(err, http.StatusServiceUnavailable, "shard-unavailable", "no").send(w)
	case err != nil:
		m.Client.protocol.log.Error("oncegate: a request cannot be protected", "error", err)
		http.Error(w, "Internal Server Error", http.StatusInternalServerError)
	case held != nil:
		running := r.WithContext(ctx)
		hosts.RunProtected(func() { execute(m.Client, held, w, running, next) })
	case decided.State == "pass":
		end() // It has no outcome to report.
		decided.Headers.setOn(w.Header())
		next.ServeHTTP(w, r)
	default:
		decided.Response.send(w)
	}
}

var errMiddlewareInTransaction = errors.New("the middleware runs inside a transaction, whose " +
	"rollback would keep the stored response; begin the transaction inside the middleware")

func (m Middleware) claim(r *http.Request, caller string, body []byte) claim {
	target := r.RequestURI
	if !strings.HasPrefix(target, "/") {
		target = r.URL.RequestURI()
	}
	headers := append(linesOf(r.Header), [2]string{"host", fromBytes(r.Host)})
	c := claim{
		protocol: m.Client.protocol,
		name:     object{"caller": caller, "method": r.Method, "target": fromBytes(target)},
		content:  object{"headers": headers, "body_base64": storable(body)},
		query: url.Values{
			"ignore_case":           {strconv.FormatBool(m.IgnoreCase)},
			"ignore_trailing_slash": {strconv.FormatBool(m.IgnoreTrailingSlash)},
		},
		tag: cmp.Or(r.Header.Get("Idempotency-Key"), fmt.Sprintf("%x", sha256.Sum256(body))),
	}
	c.prefix = "/http"
	sent, _, _ := strings.Cut(target, "?")
	if path := routedPath(r.URL); path != sent {
		c.query.Set("path", path)
	}
	return c
}

// escapedDelimiter matches the needless escapes of !$&'()*+,:;=@ in a path.
var escapedDelimiter = regexp.MustCompile(`(?i)%(2[146-9ABC]|3[ABD]|40)`)

// routedPath returns the path as routes are written. Routers match it after [http.StripPrefix] and
// other rewrites, and after unescaping.
func routedPath(u *url.URL) string {
	path := escapedDelimiter.ReplaceAllStringFunc(u.EscapedPath(), func(escape string) string {
		delimiter, _ := url.PathUnescape(escape) // The pattern has only valid escapes.
		return delimiter
	})
	return "/" + strings.TrimPrefix(path, "/")
}

var errBodyConsumed = errors.New("the body was already read; put the middleware before its reader")

// peekBody reads the body to just beyond bodyMax, and puts it back for the handler.
func peekBody(r *http.Request) ([]byte, error) {
	if r.Body == nil {
		return nil, nil
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, bodyMax+1))
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(body), r.Body), r.Body}
	isShort := int64(len(body)) < min(r.ContentLength, bodyMax+1)
	switch {
	case errors.Is(err, http.ErrBodyReadAfterClose):
		return nil, errBodyConsumed
	case err != nil:
		return nil, err
	case len(body) == 0 && r.MultipartForm == nil && len(r.PostForm) > 0:
		return []byte(r.PostForm.Encode()), nil // As after a CSRF check.
	case isShort || len(body) == 0 && r.MultipartForm != nil:
		// Different requests would look alike.
		return nil, errBodyConsumed
	}
	return body, nil
}

// storable returns a body for a call, in which nil means that it is too large.
func storable(body []byte) []byte {
	if len(body) > bodyMax {
		return nil
	}
	return append([]byte{}, body...)
}

// GrantFrom returns the grant of a protected request, or nil if it is not protected.
func GrantFrom(ctx context.Context) *Grant {
	if running := executionFrom(ctx); running != nil {
		return running.lease.grant
	}
	return nil
}

// WriteNothingSent responds that a request had no effect, with a 503 that invites a retry, and
// releases its key. The handler must not have begun a response, and must then return.
func WriteNothingSent(w http.ResponseWriter, r *http.Request) {
	if running := executionFrom(r.Context()); running != nil {
		running.nothingSent.Store(true)
	}
	w.Header().Set("Retry-After", "1")
	w.Header().Set("Idempotency-Outcome", "retryable")
	w.WriteHeader(http.StatusServiceUnavailable)
}
