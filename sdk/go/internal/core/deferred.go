package core

// A function, an iterator or a channel stands for work that may not have happened yet. JSON encodes
// none of them, but other results without a JSON form still complete their keys.

import (
	"net/http"
	"reflect"
)

// IsDeferredType reports whether the type is a function or a channel, or a list or map of them.
func IsDeferredType(kind reflect.Type) bool {
	for seen := map[reflect.Type]bool{}; !seen[kind]; kind = kind.Elem() {
		seen[kind] = true
		if encodesItself(reflect.New(kind).Elem()) {
			return false
		}
		switch kind.Kind() {
		case reflect.Func, reflect.Chan:
			return true
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		default:
			return false
		}
	}
	return false
}

// DeferredIn returns the type of the deferred work in a result that JSON has refused, or nil.
func DeferredIn(result any) reflect.Type {
	found := deferredSearch{}.in(reflect.ValueOf(result))
	if found.lazy != nil {
		return found.lazy
	}
	return found.offer
}

// finding has the types of the work that a value holds.
type finding struct {
	// lazy is an iterator or a channel, which is deferred work wherever it is.
	lazy reflect.Type
	// offer is a callback or a future. Beside data, it is something like Cancel, and not the work.
	offer reflect.Type
}

func (f *finding) add(other finding) {
	if f.lazy == nil {
		f.lazy = other.lazy
	}
	if f.offer == nil {
		f.offer = other.offer
	}
}

// deferredSearch has the references that were followed, because the result may have a cycle.
type deferredSearch map[reference]finding

type reference struct {
	kind    reflect.Type
	address uintptr
}

func (s deferredSearch) in(value reflect.Value) finding {
	if !value.IsValid() || encodesItself(value) {
		return finding{}
	}
	kind := value.Kind()
	if kind != reflect.Pointer && kind != reflect.Slice && kind != reflect.Map {
		return s.inContent(value)
	}

	place := reference{value.Type(), value.Pointer()}
	if _, wasSeen := s[place]; !wasSeen {
		s[place] = finding{}
		s[place] = s.inContent(value)
	}
	return s[place]
}

func (s deferredSearch) inContent(value reflect.Value) (found finding) {
	switch value.Kind() {
	case reflect.Func, reflect.Chan:
		switch {
		case value.IsNil():
		case isCallback(value):
			found.offer = value.Type()
		default:
			found.lazy = value.Type()
		}
	case reflect.Pointer, reflect.Interface:
		return s.in(value.Elem())
	case reflect.Slice, reflect.Array:
		// The items are results of their own, so one says nothing about another.
		for i := range value.Len() {
			found.add(s.in(value.Index(i)))
		}
	case reflect.Map:
		var members []reflect.Value
		for entry := value.MapRange(); entry.Next(); {
			members = append(members, entry.Value())
		}
		return s.inRecord(members, nil)
	case reflect.Struct:
		return s.inFields(value)
	}
	return found
}

func (s deferredSearch) inFields(value reflect.Value) finding {
	if value.Type() == reflect.TypeFor[http.Response]() {
		return finding{} // Its request has functions, but the call has been made.
	}

	var members []reflect.Value
	var hidden reflect.Type
	for _, field := range reflect.VisibleFields(value.Type()) {
		content, err := value.FieldByIndexErr(field.Index)
		switch kind := content.Kind(); {
		case err != nil || IsEmbeddedStruct(field) || IsOmitted(value, field):
		case field.IsExported():
			members = append(members, content)
		case (kind == reflect.Func || kind == reflect.Chan) && !content.IsNil():
			hidden = value.Type() // A future or a lazy value keeps all of its state to itself.
		}
	}
	return s.inRecord(members, hidden)
}

// inRecord searches the members of a map or a struct. hidden is an offer that they do not show.
func (s deferredSearch) inRecord(members []reflect.Value, hidden reflect.Type) (found finding) {
	hasData := false
	for _, member := range members {
		inMember := s.in(member)
		found.add(inMember)
		hasData = hasData || inMember.offer == nil && !isCallback(member)
	}

	found.add(finding{offer: hidden})
	if hasData {
		found.offer = nil
	}
	return found
}

// isCallback reports whether the value is a function other than an iterator.
func isCallback(value reflect.Value) bool {
	if value.Kind() == reflect.Interface {
		value = value.Elem()
	}
	if value.Kind() != reflect.Func {
		return false
	}
	kind := value.Type()
	return kind.NumIn() != 1 || kind.NumOut() != 0 || kind.In(0).Kind() != reflect.Func
}
