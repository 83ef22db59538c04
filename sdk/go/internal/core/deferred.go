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
	return deferredSearch{}.in(reflect.ValueOf(result))
}

// deferredSearch has the references that were followed, because the result may have a cycle.
type deferredSearch map[reference]bool

type reference struct {
	kind    reflect.Type
	address uintptr
}

func (s deferredSearch) in(value reflect.Value) (found reflect.Type) {
	if !value.IsValid() || encodesItself(value) || s.hasSeen(value) {
		return nil
	}
	switch value.Kind() {
	case reflect.Func, reflect.Chan:
		if !value.IsNil() {
			return value.Type()
		}
	case reflect.Pointer, reflect.Interface:
		return s.in(value.Elem())
	case reflect.Slice, reflect.Array:
		for i := 0; found == nil && i < value.Len(); i++ {
			found = s.in(value.Index(i))
		}
	case reflect.Map:
		for entry := value.MapRange(); found == nil && entry.Next(); {
			found = s.in(entry.Value())
		}
	case reflect.Struct:
		return s.inFields(value)
	}
	return found
}

func (s deferredSearch) hasSeen(value reflect.Value) bool {
	kind := value.Kind()
	if kind != reflect.Pointer && kind != reflect.Slice && kind != reflect.Map {
		return false
	}
	place := reference{value.Type(), value.Pointer()}
	wasSeen := s[place]
	s[place] = true
	return wasSeen
}

func (s deferredSearch) inFields(value reflect.Value) reflect.Type {
	if value.Type() == reflect.TypeFor[http.Response]() {
		return nil // Its request has functions, but the call has been made.
	}

	hasData := false
	var callback, hidden reflect.Type
	for _, field := range reflect.VisibleFields(value.Type()) {
		content, err := value.FieldByIndexErr(field.Index)
		switch kind := content.Kind(); {
		case err != nil || IsEmbeddedStruct(field) || IsOmitted(value, field):
		case field.IsExported() && isCallback(content):
			if found := s.in(content); found != nil {
				callback = found
			}
		case field.IsExported():
			if found := s.in(content); found != nil {
				return found
			}
			hasData = true
		case (kind == reflect.Func || kind == reflect.Chan) && !content.IsNil():
			hidden = value.Type() // A future or a lazy value keeps all of its state to itself.
		}
	}
	switch {
	case hasData:
		return nil // Beside data, a function is an offer such as Cancel, and not the work itself.
	case callback != nil:
		return callback
	}
	return hidden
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
