package oncegate

// Go has no goroutine-local state, and a handler may pass any context. The stack shows what the
// context cannot, such as a step inside another step or a response that is written during a panic.

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
)

// callStack has the names of the goroutine's functions, innermost first.
type callStack []string

func currentStack() callStack {
	var callers [256]uintptr
	count := runtime.Callers(2, callers[:])
	names := make(callStack, count)
	for i, caller := range callers[:count] {
		names[i] = runtime.FuncForPC(caller - 1).Name()
	}
	return names
}

// innermost returns the innermost of these functions that is running, or "".
func (s callStack) innermost(names ...string) string {
	for _, name := range s {
		if slices.Contains(names, name) {
			return name
		}
	}
	return ""
}

func (s callStack) has(names ...string) bool { return s.innermost(names...) != "" }

// isPanicking is also true in a deferred call that has recovered, where middleware responds.
func (s callStack) isPanicking() bool { return s.has("runtime.gopanic") }

// isAfterGinChain reports whether gin is responding for handlers that have written nothing.
func (s callStack) isAfterGinChain() bool {
	return s.innermost(ginChainFrame, ginEngineFrame) == ginEngineFrame
}

// workDepth counts the steps whose work is running on this goroutine.
func (s callStack) workDepth() (depth int) {
	for _, name := range s {
		if name == workFrame {
			depth++
		}
	}
	return depth
}

var (
	workFrame         = frameOf(asWork)
	borrowedWorkFrame = frameOf(asBorrowedWork)
	nestedWorkFrame   = frameOf(asNestedWork)
	// A reference to execute itself would be an initialization cycle.
	executeFrame = strings.TrimSuffix(workFrame, "asWork") + "execute"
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

// goroutineName returns the number in the heading of the goroutine's stack trace. It is slow.
func goroutineName() string {
	var heading [64]byte
	return strings.Fields(string(heading[:runtime.Stack(heading[:], false)]))[1]
}
