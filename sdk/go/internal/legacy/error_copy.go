package legacy

// Which fields of the application's error are stored with a final error.

import (
	"errors"
	"maps"
	"reflect"
	"regexp"
	"strings"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

const smallFieldMax = 1 << 10

var (
	// secretName is the contract's rule. The patterns match a name's lowercase letters and digits.
	secretName = regexp.MustCompile(`secret|passw|passphrase|credential|cookie|` +
		`(api|private|access|signing)key|(token|header)s?$|^auth$|authorization$`)
	// listedName has the names that no client stores, whatever the error and the policy.
	listedName = regexp.MustCompile(
		`^(http)?x?(password|secret|(set)?cookie|(proxy)?authorization` +
			`|(api|private)key|(access|auth|refresh)token)$`)
	// earlierSecretName is the rule of 0.5.0. Programs of that time may read any other field.
	earlierSecretName = regexp.MustCompile(
		`apikey|secret|password|credential|header|cookie|^auth(orization)?$|token$`)
	headerName = regexp.MustCompile(`headers?$`)
	// An error's request and client are not its data, and may hold card numbers.
	requestName = regexp.MustCompile(
		`(request|^req)(body|params|data|payload)?$|(config|options|client)$`)
	bodyName    = regexp.MustCompile(`^(response|raw|json)?body$`)
	punctuation = regexp.MustCompile(`[^a-z0-9]`)
)

// ErrorAs returns the rule that copies errors of type E.
func ErrorAs[E error](isFinal func(E) bool) core.ErrorRule {
	kind := reflect.TypeFor[E]()
	return core.ErrorRule{Describe: func(err error, isRequired bool) (*core.FinalError, []string) {
		var found E
		if !errors.As(err, &found) || isFinal != nil && !isFinal(found) {
			return nil, nil
		}
		value := reflect.ValueOf(found)
		redacted := &redaction{isStrict: isRequired}
		data := redacted.save(value)
		name := core.TypeName(value.Type())
		return &core.FinalError{Type: name, Message: found.Error(), Data: data}, redacted.secrets
	}, Reveal: func(err error) any {
		var found E
		errors.As(err, &found)
		return (&redaction{keepsListed: true}).save(reflect.ValueOf(found))
	}, Rebuild: func(stored *core.FinalError) error {
		if stored.Type != core.TypeName(kind) {
			return nil
		}
		value := reflect.New(kind).Elem()
		if kind.Kind() == reflect.Pointer {
			value.Set(reflect.New(kind.Elem()))
		}
		data, _ := stored.Data.(map[string]any)
		eachField(value, func(name string, field reflect.Value) {
			encoded, _ := core.Compact(data[name])
			_ = core.Unmarshal(encoded, field.Addr().Interface()) // It stays zero in every attempt.
		})
		return value.Interface().(error)
	}, IsFaithful: func(original, rebuilt error) bool {
		var found E
		copied, isSameType := rebuilt.(E)
		return isSameType && errors.As(original, &found) &&
			(isFinal == nil || isFinal(copied)) && !losesData(found, copied)
	}, NamesTimeout: func() bool { return hosts.IsTimeoutType(kind) }}
}

func plainName(name string) string {
	return punctuation.ReplaceAllString(strings.ToLower(name), "")
}

func isConfidential(name string) bool {
	return secretName.MatchString(plainName(name)) || requestName.MatchString(plainName(name))
}

// redaction removes the confidential fields of one error.
type redaction struct {
	// isStrict is set if the journal is required.
	isStrict bool
	// keepsListed is set for a copy that is not stored.
	keepsListed bool
	// secrets has the names of the removed fields that a handler may miss.
	secrets []string
}

func (r *redaction) removes(field string) bool {
	name := plainName(field)
	isSecret := secretName.MatchString(name) && (r.isStrict || earlierSecretName.MatchString(name))
	if listedName.MatchString(name) {
		isSecret = !r.keepsListed
	}
	if isSecret && !headerName.MatchString(name) {
		r.secrets = append(r.secrets, field)
	}
	return isSecret || requestName.MatchString(name)
}

// isResponseBody reports whether a field has what the provider sent, which 3-D Secure needs whole.
func isResponseBody(owner reflect.Value, name string) bool {
	return bodyName.MatchString(plainName(name)) || hosts.IsOfStripe(reflect.Indirect(owner).Type())
}

// losesData reports whether a copy lacks a field, other than one that is redacted or that its type
// keeps out of JSON.
func losesData(original, copied error) bool {
	from := reflect.Indirect(reflect.ValueOf(original))
	to := reflect.Indirect(reflect.ValueOf(copied))
	// A driver's error has its data in exported fields, and at most the query in others.
	if from.Kind() != reflect.Struct || core.SQLState(copied) != "" {
		return false
	}
	for _, field := range reflect.VisibleFields(from.Type()) {
		isHidden := core.IsOmitted(from, field) || isConfidential(field.Name)
		if isHidden || core.IsEmbeddedStruct(field) {
			continue
		}
		had, _ := from.FieldByIndexErr(field.Index)
		has, _ := to.FieldByIndexErr(field.Index)
		if had.IsValid() && !had.IsZero() && (!has.IsValid() || has.IsZero()) {
			return true
		}
	}
	return false
}

func eachField(value reflect.Value, visit func(string, reflect.Value)) {
	if value = reflect.Indirect(value); value.Kind() != reflect.Struct {
		visit("value", value)
		return
	}
	for _, field := range reflect.VisibleFields(value.Type()) {
		content, err := value.FieldByIndexErr(field.Index)
		if err == nil && field.IsExported() && !core.IsOmitted(value, field) {
			visit(field.Name, content)
		}
	}
}

// save returns the fields of an error that have a JSON form and are safe to store.
func (r *redaction) save(value reflect.Value) any {
	fields := map[string]any{}
	eachField(value, func(name string, field reflect.Value) {
		var content any
		encoded, _ := core.Compact(field.Interface())
		if field.IsZero() || r.removes(name) || core.Unmarshal(encoded, &content) != nil {
			return
		}
		if !isResponseBody(value, name) {
			r.redact(content)
		}
		fields[name] = content
	})
	if len(core.Object(fields).Encode()) > core.StoredErrorMax/2 {
		maps.DeleteFunc(fields, func(name string, content any) bool {
			return len(core.Object{name: content}.Encode()) > smallFieldMax
		})
	}
	return fields
}

func (r *redaction) redact(content any) {
	switch content := content.(type) {
	case []any:
		for _, item := range content {
			r.redactPair(item)
			r.redact(item)
		}
	case map[string]any:
		for name, member := range content {
			if r.redact(member); r.removes(name) {
				delete(content, name)
			}
		}
	}
}

// redactPair handles headers that are a list of pairs.
func (r *redaction) redactPair(item any) {
	if pair, _ := item.([]any); len(pair) == 2 {
		if name, _ := pair[0].(string); listedName.MatchString(plainName(name)) && r.removes(name) {
			pair[1] = nil
		}
	}
}
