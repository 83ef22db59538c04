// Package oncegate runs work at most once per idempotency key, using an oncegate cluster.
//
// [Run] protects a function, [RunBatch] a batch of queue messages, and [Middleware] an HTTP API.
// A [Journal] lets any of them resume after a crash.
package oncegate

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"time"
)

// Config configures a [Client].
type Config struct {
	// Endpoints are the cluster's API URLs, which are tried in order.
	Endpoints []string
	// APIKey must have use = ["claims"] in the policy.
	APIKey string
	// Timeout is how long a claim or a completion is retried. The default is 30 seconds.
	Timeout time.Duration
	// RequestTimeout is how long to wait for one endpoint. The default is 4 seconds.
	RequestTimeout time.Duration
	// TLS sets a private CA or a client certificate.
	TLS *tls.Config
	// Logger receives the failures that no caller sees. The default is [slog.Default].
	Logger *slog.Logger
}

// Client calls the claims API. It is safe for concurrent use, and one per process is enough.
type Client struct {
	protocol protocol
	// http is nil for an in-memory client.
	http *transport
}

// New returns a client. It does not connect until it is used.
func New(config Config) (*Client, error) {
	if config.Timeout < 0 || config.RequestTimeout < 0 {
		return nil, errorf(ErrRejected, "Timeout and RequestTimeout must not be negative")
	}
	transport, err := newTransport(config)
	if err != nil {
		return nil, err
	}
	return &Client{newProtocol(transport.send, config), transport}, nil
}

func newProtocol(send sender, config Config) protocol {
	log := cmp.Or(config.Logger, slog.Default())
	return protocol{
		send:           send,
		timeout:        cmp.Or(config.Timeout, 30*time.Second),
		requestTimeout: cmp.Or(config.RequestTimeout, 4*time.Second),
		recovery:       newRecovery(log),
		inFlight:       &inFlight{},
		log:            log,
	}
}

// Close makes new runs and requests fail with [ErrUnavailable], unless they have the context or the
// goroutine of running work. It waits up to two request timeouts for the work of other goroutines,
// and for unused claims to be released. Call it before the process exits. An error, or a warning in
// the log, means that some keys may become indeterminate.
func (c *Client) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*c.protocol.requestTimeout)
	defer cancel()
	hasEnded := c.protocol.inFlight.close(ctx)
	// Releases go on meanwhile, and the work that ends may leave more claims to release.
	err := c.protocol.recovery.wait(ctx, allKeys)
	if !hasEnded && err == nil {
		c.protocol.log.Warn("oncegate: some work has not ended, so keys may become indeterminate")
	}
	c.protocol.recovery.stop()
	if c.http != nil {
		c.http.client.CloseIdleConnections()
	}
	return err
}
