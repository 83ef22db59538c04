package oncegin

import (
	"bufio"
	"net"
	"net/http"

	"github.com/gin-gonic/gin"
)

const unwritten = -1

// writer leads gin's handlers to oncegate's writer. Like gin's own, it holds the status back until
// the body begins, because gin sets Content-Type after the status.
type writer struct {
	gin.ResponseWriter
	target http.ResponseWriter
	status int
	size   int
	// hasStatus is set once a handler has chosen the status.
	hasStatus bool
}

func (w *writer) Header() http.Header         { return w.target.Header() }
func (w *writer) Unwrap() http.ResponseWriter { return w.target }
func (w *writer) Status() int                 { return w.status }
func (w *writer) Size() int                   { return w.size }
func (w *writer) Written() bool               { return w.size != unwritten }

func (w *writer) WriteHeader(status int) {
	if w.Written() {
		// The status cannot change, but this call may be the only sign of a failure.
		w.target.WriteHeader(max(status, w.status))
	} else if status > 0 {
		w.status = status
		w.hasStatus = true
	}
}

func (w *writer) WriteHeaderNow() {
	if !w.Written() {
		w.size = 0
		w.target.WriteHeader(w.status)
	}
}

func (w *writer) Write(data []byte) (int, error) {
	w.WriteHeaderNow()
	count, err := w.target.Write(data)
	w.size += count
	return count, err
}

func (w *writer) WriteString(text string) (int, error) { return w.Write([]byte(text)) }

func (w *writer) Flush() {
	w.WriteHeaderNow()
	_ = http.NewResponseController(w.target).Flush() // A failure shows in the next Write.
}

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(w.target).Hijack()
}
