package hosts

// Go has no goroutine-local state, and a handler may pass any context. The stack shows what the
// context cannot, such as a step inside another step or a response that is written during a panic.

import (
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"sync"

	"oncegate/internal/core"
)

// CallStack has the names of the goroutine's functions, innermost first.
type CallStack []string

// CurrentStack returns the stack of its caller.
func CurrentStack() CallStack {
	var callers [256]uintptr
	count := runtime.Callers(2, callers[:])
	names := make(CallStack, count)
	for i, caller := range callers[:count] {
		names[i] = runtime.FuncForPC(caller - 1).Name()
	}
	return names
}

// innermost returns the innermost of these functions that is running, or "".
func (s CallStack) innermost(names ...string) string {
	for _, name := range s {
		if slices.Contains(names, name) {
			return name
		}
	}
	return ""
}

// Has reports whether one of these functions is running.
func (s CallStack) Has(names ...string) bool { return s.innermost(names...) != "" }

// IsPanicking is also true in a deferred call that has recovered, where middleware responds.
func (s CallStack) IsPanicking() bool { return s.Has(panicFrame) }

var panicFrame = "runtime.gopanic"

const errHiddenPanics core.Doubt = "this version of Go does not show whether a response is " +
	"written during a panic; upgrade oncegate"

var showsPanics = sync.OnceValue(probePanic)

// probePanic reports whether the runtime's private function still has the name panicFrame.
func probePanic() (isShown bool) {
	defer func() {
		_ = recover()
		isShown = CurrentStack().IsPanicking()
	}()
	panic("oncegate: a test of the stack")
}

// IsInTransaction reports whether a database library is running a function in a transaction.
func (s CallStack) IsInTransaction() bool { return s.Has(transactionFrames...) }

// Place implements [core.Goroutines].
func (All) Place() core.Place {
	stack := CurrentStack()
	place := core.Place{IsInTransaction: stack.IsInTransaction()}
	for _, name := range stack {
		if name == workFrame {
			place.Depth++
		}
	}
	return place
}

// RunWork implements [core.Goroutines].
func (All) RunWork(work func()) { asWork(work) }

// RunNestedWork implements [core.Goroutines].
func (All) RunNestedWork(work func()) { asNestedWork(work) }

var (
	workFrame         = frameOf(asWork)
	borrowedWorkFrame = frameOf(asBorrowedWork)
	nestedWorkFrame   = frameOf(asNestedWork)
	protectedFrame    = frameOf(RunProtected)
)

func frameOf(marker func(func())) string {
	return runtime.FuncForPC(reflect.ValueOf(marker).Pointer()).Name()
}

// asWork marks the work of any step.
//
//go:noinline
func asWork(work func()) { work() }

// asBorrowedWork marks the work of a transaction step in the application's own pool.
//
//go:noinline
func asBorrowedWork(work func()) { work() }

// asNestedWork marks the work of a call inside a transaction step.
//
//go:noinline
func asNestedWork(work func()) { work() }

// RunProtected marks the middleware's execution of a request.
//
//go:noinline
func RunProtected(execute func()) { execute() }

var stackHeading = regexp.MustCompile(`^goroutine ([1-9]\d*) `)

// GoroutineName returns the number in the heading of the goroutine's stack trace, or "" if the
// heading has another form. It is slow.
func GoroutineName() string {
	var heading [64]byte
	length := runtime.Stack(heading[:], false)
	if found := stackHeading.FindSubmatch(heading[:length]); found != nil {
		return string(found[1])
	}
	return ""
}
