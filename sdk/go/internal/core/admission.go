package core

// How a wrapper receives a request, according to its path and the entry of its journal.

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

const requiredPrefix = "/.oncegate/journal/v1/required/attempt/of"

// Refusal keeps a request from the application.
type Refusal struct {
	Reason      string
	Status      int
	Explanation string
}

// The refusals, by what the request lacks.
var (
	RefusedHeader = &Refusal{"header", http.StatusNotFound,
		"the request has the prefix of a required journal, but no header that allows it"}
	RefusedRoute = &Refusal{"route", http.StatusNotFound,
		"the route requires a journal, but Journal.Routes does not list it"}
	RefusedPrefix = &Refusal{"prefix", http.StatusNotFound,
		"the request requires a journal, but a proxy has removed the prefix from its path"}
)

// Wrapper is the result of Journal.Routes, or the layer of Journal.Handler, without routes.
type Wrapper struct {
	Journal *Journal
	Routes  RouteList
}

// Serve admits or refuses a request, and marks its response.
func (h *Wrapper) Serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	slot := h.slotOf(r)
	path, isPrefixed := strings.CutPrefix(SentPath(r.URL), requiredPrefix+"/")
	isListed := len(slot.header) > 0 && h.Routes.Match(r.Method, path)
	entry := slot.entry()

	if refused := h.check(slot, isPrefixed, isListed); refused != nil {
		WarnOnce(h.Journal.Log(), refused.Explanation, "method", r.Method, "path", r.URL.Path)
		w.Header().Set(JournalHeader, fmt.Sprintf("refused; reason=%q", refused.Reason))
		http.Error(w, "oncegate: "+refused.Explanation, refused.Status)
		return
	}

	if entry == entryAlways || isListed && slot.isRequired() {
		slot.isDeclared.Store(true)
	}
	if entry != "" || isListed {
		slot.beginOnDemand(r.Context(), h.Journal)
	}
	if isPrefixed && isListed {
		sent := r
		r = withoutPrefix(sent)
		defer RemoveUploads(sent, r)
	}
	slot.serve(w, r, next)
}

// slotOf shares the slot of an outer wrapper, so that neither misses the other's attempt.
func (h *Wrapper) slotOf(r *http.Request) *Slot {
	header := r.Header.Values(JournalHeader)
	if outer := ValueIn[*Slot](r.Context(), slotKey{}); outer.serves(header) {
		return outer
	}
	slot := newSlot(h.Journal, header)
	slot.lease = leaseIn(r.Context())
	slot.isDeclared.Store(slot.lease != nil)
	return slot
}

// check returns nil if the request may reach the application.
func (h *Wrapper) check(slot *Slot, isPrefixed, isListed bool) *Refusal {
	entry := slot.entry()
	needsPrefix := entry == entryExisting || entry == entryKnown

	switch {
	case entry == "" && h.Routes == nil:
		return nil
	case entry == "" && slot.isRequired() && !isPrefixed:
		return RefusedPrefix
	case isPrefixed && !needsPrefix:
		return RefusedHeader
	case isPrefixed && !isListed:
		return RefusedRoute
	case !isPrefixed && needsPrefix && h.Routes != nil && !slot.isDeclared.Load():
		// A slot is declared if an outer wrapper has removed the prefix.
		return RefusedPrefix
	}
	return nil
}

func SentPath(u *url.URL) string { return cmp.Or(u.RawPath, u.EscapedPath()) }

func withoutPrefix(r *http.Request) *http.Request {
	own := r.Clone(r.Context())
	own.URL.Path = strings.TrimPrefix(r.URL.Path, requiredPrefix)
	own.URL.RawPath = strings.TrimPrefix(r.URL.RawPath, requiredPrefix)
	own.RequestURI = strings.Replace(r.RequestURI, requiredPrefix, "", 1)
	return own
}
