package core

// Finds the member of a value that JSON cannot hold. It calls no marshaler, which may have effects.

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

// cycleDepth is where the search of a value that the encoder has refused gives up.
const cycleDepth = 64

// A memberTest selects a member, which lies at this depth, by returning its flaw.
type memberTest func(member reflect.Value, depth int) error

// findMember returns the flaw and the path, such as ".items[2]", of the first selected member.
func findMember(value reflect.Value, depth int, test memberTest) (path string, flaw error) {
	if !value.IsValid() {
		return "", nil
	}
	if flaw := test(value, depth); flaw != nil || encodesItself(value) {
		return "", flaw
	}

	switch value.Kind() {
	case reflect.Pointer, reflect.Interface:
		return findMember(value.Elem(), depth+1, test)
	case reflect.Slice, reflect.Array:
		isBytes := value.Type().Elem().Kind() == reflect.Uint8
		for i := 0; !isBytes && i < value.Len(); i++ {
			if path, flaw := findMember(value.Index(i), depth+1, test); flaw != nil {
				return fmt.Sprintf("[%d]%s", i, path), flaw
			}
		}
	case reflect.Map:
		for entry := value.MapRange(); entry.Next(); {
			for _, part := range []reflect.Value{entry.Key(), entry.Value()} {
				if path, flaw := findMember(part, depth+1, test); flaw != nil {
					return fmt.Sprintf(".%v%s", entry.Key(), path), flaw
				}
			}
		}
	case reflect.Struct:
		for _, field := range ownFields(value) {
			// A field behind a nil embedded pointer is the zero Value.
			content, _ := value.FieldByIndexErr(field.Index)
			if !field.IsExported() || IsOmitted(value, field) {
				continue
			}
			if path, flaw := findMember(content, depth+1, test); flaw != nil {
				return "." + jsonName(field) + path, flaw
			}
		}
	}
	return "", nil
}

// ownFields lists the fields of an embedded struct in its place.
func ownFields(value reflect.Value) []reflect.StructField {
	return slices.DeleteFunc(reflect.VisibleFields(value.Type()), isEmbeddedStruct)
}

func jsonName(field reflect.StructField) string {
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return cmp.Or(name, field.Name)
}

// losesContent selects the values that encoding/json encodes alike although they differ.
func losesContent(member reflect.Value, _ int) error {
	switch kind := member.Kind(); {
	case kind != reflect.String && kind != reflect.Struct || encodesItself(member):
	case kind == reflect.String && !utf8.ValidString(member.String()):
		return errors.New("a string is not valid UTF-8; use []byte for binary data")
	case kind == reflect.Struct && member.NumField() > 0 &&
		!slices.ContainsFunc(ownFields(member), reflect.StructField.IsExported):
		return fmt.Errorf("%s has no exported fields, so JSON would omit its content", member.Type())
	}
	return nil
}

// losesField selects a struct with an unexported field whose content JSON omits.
func losesField(member reflect.Value, _ int) error {
	if member.Kind() != reflect.Struct || encodesItself(member) {
		return nil
	}
	for _, field := range ownFields(member) {
		content, err := member.FieldByIndexErr(field.Index)
		if err == nil && !field.IsExported() && !IsOmitted(member, field) && !content.IsZero() {
			return fmt.Errorf("%s.%s", member.Type(), field.Name)
		}
	}
	return nil
}

// causeOf selects the member on which the encoder has failed with this error.
func causeOf(failure error) memberTest {
	var culprit reflect.Type
	switch failure := failure.(type) {
	case *json.MarshalerError:
		culprit = failure.Type
	case *json.UnsupportedTypeError:
		culprit = failure.Type
	}
	return func(member reflect.Value, depth int) error {
		isNotFinite := member.CanFloat() && !encodesItself(member) &&
			(math.IsNaN(member.Float()) || math.IsInf(member.Float(), 0))
		if member.Type() == culprit || isNotFinite || depth > cycleDepth {
			return failure
		}
		return nil
	}
}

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

func isEmbeddedStruct(field reflect.StructField) bool {
	kind := field.Type
	if kind.Kind() == reflect.Pointer {
		kind = kind.Elem()
	}
	return field.Anonymous && kind.Kind() == reflect.Struct
}

// IsOmitted reports whether a field, or a struct that it is promoted from, has the tag `json:"-"`.
func IsOmitted(value reflect.Value, field reflect.StructField) bool {
	for depth := range field.Index {
		if value.Type().FieldByIndex(field.Index[:depth+1]).Tag.Get("json") == "-" {
			return true
		}
	}
	return false
}

func encodesItself(value reflect.Value) bool {
	kind := value.Type()
	if value.CanAddr() && kind.Kind() != reflect.Pointer {
		kind = reflect.PointerTo(kind)
	}
	return kind.Implements(reflect.TypeFor[json.Marshaler]()) ||
		kind.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
