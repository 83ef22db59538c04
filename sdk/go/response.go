package oncegate

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"oncegate/internal/hosts"
)

// headerLines are names and values in which each character stands for one byte.
type headerLines [][2]string

func linesOf(header http.Header) headerLines {
	lines := headerLines{}
	for name, values := range header {
		for _, value := range values {
			if !strings.HasPrefix(name, http.TrailerPrefix) {
				lines = append(lines, [2]string{name, fromBytes(value)})
			}
		}
	}
	return lines
}

// setOn replaces the headers that the lines name.
func (h headerLines) setOn(header http.Header) {
	for _, line := range h {
		header.Del(line[0])
	}
	for _, line := range h {
		header.Add(line[0], toBytes(line[1]))
	}
}

func fromBytes(raw string) string {
	text := make([]rune, len(raw))
	for i := range text {
		text[i] = rune(raw[i])
	}
	return string(text)
}

func toBytes(text string) string {
	raw := make([]byte, 0, len(text))
	for _, character := range text {
		raw = append(raw, byte(character))
	}
	return string(raw)
}

func (r *response) send(w http.ResponseWriter) {
	w.Header()["Content-Type"] = nil // Keeps net/http from guessing one.
	r.Headers.setOn(w.Header())
	if _, isOfGin := w.(hosts.GinWriter); isOfGin && len(r.Body) <= bodyMax {
		// The client must have the whole response even if the connection is then aborted.
		w.Header().Set("Content-Length", strconv.Itoa(len(r.Body)))
	}
	w.WriteHeader(r.Status)
	_, _ = w.Write(r.Body) // The client may have left.
}

// failure returns the server's response for a call that kept failing, or else a substitute.
func (c *Client) failure(err error, status int, code, executed string) *response {
	c.protocol.log.Warn("oncegate: responding with "+code, "error", err)
	var problem struct{ Response *response }
	if json.Unmarshal(details(err).Problem, &problem) == nil && problem.Response != nil {
		return problem.Response
	}
	headers := headerLines{
		{"content-type", "application/problem+json"},
		{"retry-after", "1"},
		{"idempotency-problem", fmt.Sprintf("%s; retryable=?1; executed=%s", code, executed)},
	}
	return &response{status, headers, object{
		"status":    status,
		"code":      code,
		"detail":    "the idempotency service is unavailable; retry with the same key",
		"retryable": true,
		"executed":  executed,
	}.Encode()}
}
