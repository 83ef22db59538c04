package oncegate

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"unicode/utf8"
)

// Key is text, an integer, or a UUID such as github.com/google/uuid's. 42 and "42" are one key.
type Key interface {
	~string | ~int | ~int32 | ~int64 | ~uint | ~uint32 | ~uint64 | ~[16]byte
}

var (
	digestForm = regexp.MustCompile(`^oncegate-key:[A-Za-z0-9_-]{43}$`)
	printable  = regexp.MustCompile(`^[ -~]*$`)
	jsonArray  = regexp.MustCompile(`^[ \t\r\n]*\[`)
)

// EncodeKey returns the key under which the cluster stores a key's record: its text, or a digest
// if that is not printable ASCII.
func EncodeKey[K Key](key K) string {
	text := keyText(key)
	if printable.MatchString(text) && !digestForm.MatchString(text) {
		return text
	}
	digest := sha256.Sum256([]byte(text))
	return "oncegate-key:" + base64.RawURLEncoding.EncodeToString(digest[:])
}

// keyText ignores String methods, which may abbreviate or redact.
func keyText(key any) string {
	switch value := reflect.ValueOf(key); {
	case value.CanInt():
		return strconv.FormatInt(value.Int(), 10)
	case value.CanUint():
		return strconv.FormatUint(value.Uint(), 10)
	case value.Kind() == reflect.Array:
		id := value.Convert(reflect.TypeFor[[16]byte]()).Interface().([16]byte)
		return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
	default:
		return value.String()
	}
}

// keyForms returns what to send for a key. The second form applies if the first is malformed.
func keyForms(text string) ([]string, error) {
	if !utf8.ValidString(text) {
		return nil, errorf(ErrRejected, "the key is not valid UTF-8")
	}
	encoded := EncodeKey(text)
	if encoded != text && jsonArray.MatchString(text) {
		return []string{text, encoded}, nil // It may be a natural key.
	}
	return []string{encoded}, nil
}
