package core

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
)

// object is the body of a call. Its members can always be encoded.
type Object map[string]any

func (o Object) With(members Object) Object {
	merged := maps.Clone(o)
	maps.Copy(merged, members)
	return merged
}

func (o Object) Encode() []byte {
	encoded, err := Compact(o)
	if err != nil {
		panic(err)
	}
	return encoded
}

// Compact does not escape HTML, which would make results up to six times as large.
func Compact(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSpace(buffer.Bytes()), err
}

// Marshal encodes one of the application's values. An error begins with the path of the member that
// has caused it, whose first part is root.
func Marshal(root string, value any) (json.RawMessage, error) {
	encoded, err := Compact(value) // This also rejects cycles.
	test := losesContent
	if err != nil {
		test = causeOf(err)
	}
	path, flaw := findMember(reflect.ValueOf(value), 0, test)
	if err = cmp.Or(err, flaw); err != nil {
		return nil, fmt.Errorf("%s%s cannot be stored as JSON: %w", root, path, err)
	}
	return encoded, nil
}

// Unmarshal decodes numbers of unknown type as [json.Number], which keeps large IDs exact.
func Unmarshal(encoded []byte, value any) error {
	if !json.Valid(encoded) {
		return errors.New("invalid JSON")
	}
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	return decoder.Decode(value)
}
