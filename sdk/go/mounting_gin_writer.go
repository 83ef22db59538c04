package oncegate

// gin drops every status after the first. A later one, such as the 500 of gin.Recovery, may be the
// only sign that a handler has failed after it began its response.

import (
	"io"
	"net/http"
	"reflect"
)

const hiddenGinAdvice = "gin.Recovery can hide a panic from the middleware; " +
	"use oncegin, or wrap the gin.Engine itself"

// wholeGinWriter has every method of gin.ResponseWriter.
type wholeGinWriter interface {
	ginWriter
	http.Flusher
	http.Hijacker
	io.StringWriter
	CloseNotify() <-chan bool
	Pusher() http.Pusher
	Size() int
}

// statusWatcher stands in front of gin's own writer.
type statusWatcher struct {
	wholeGinWriter
	notify func(status int)
}

func (w *statusWatcher) WriteHeader(status int) {
	w.notify(status)
	w.wholeGinWriter.WriteHeader(status)
}

// Unwrap lets [http.ResponseController] set deadlines.
func (w *statusWatcher) Unwrap() http.ResponseWriter { return w.wholeGinWriter }

// watchStatuses passes on each status that the handlers set from now on. It leaves the writers of
// other middleware on top, because that may assert their types.
func (c *ginContext) watchStatuses(notify func(status int)) {
	place := c.field("Writer")
	for place.Kind() == reflect.Interface && place.CanSet() && !place.IsNil() {
		writer := reflect.Indirect(place.Elem())
		own, isWhole := place.Interface().(wholeGinWriter)
		if isWhole && writer.Type().PkgPath() == ginPackage {
			watcher := reflect.ValueOf(&statusWatcher{own, notify})
			if watcher.Type().AssignableTo(place.Type()) {
				place.Set(watcher)
			}
			return
		}
		place = embeddedWriter(writer)
	}
}

// watchGin is called as the response begins. Only gin's own goroutine may change its context.
func (e *execution) watchGin(stack callStack) {
	if !stack.has(ginEngineFrame) || stack.isAfterGinChain() {
		return
	}
	if c := e.handler.gin.Load(); c != nil {
		c.watchStatuses(e.begin)
	} else if stack.innermost(ginEngineFrame, executeFrame) == ginEngineFrame {
		e.checksWrites = true
		warnOnce(e.client.protocol.log, hiddenGinAdvice)
	}
}
