package oncegate

// A result is data. The copy of an ORM's model is stale and lacks what JSON hides, so a later step
// that saves it can overwrite columns or insert a second row.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// checkResultType refuses a model before it is recorded, or warns where that was once allowed.
func (s *step) checkResultType(kind reflect.Type, mayRefuse bool) error {
	if kind == nil {
		return nil
	}
	model := modelIn(kind)
	if model == nil {
		return nil
	}
	advice := fmt.Sprintf("a result must be plain data, but %s is an ORM's model, hides its ID "+
		"from JSON or is a live response; return an ID or a small struct of your own", model)
	if !mayRefuse || !s.isStrict() {
		s.warn("orm-result", advice)
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ledger.hasEffects() {
		return blocked(s.name, "unrecordable", advice)
	}
	return errorf(ErrJournal, "step %q: %s", s.name, advice)
}

// models caches modelIn for each type of result.
var models sync.Map

func modelIn(kind reflect.Type) reflect.Type {
	if kind == reflect.TypeFor[*http.Response]() {
		return kind
	}
	found, isKnown := models.Load(kind)
	if !isKnown {
		found = findModel(kind, map[reflect.Type]bool{})
		models.Store(kind, found)
	}
	model, _ := found.(reflect.Type)
	return model
}

func findModel(kind reflect.Type, seen map[reflect.Type]bool) reflect.Type {
	if seen[kind] {
		return nil
	}
	seen[kind] = true
	switch kind.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return findModel(kind.Elem(), seen)
	case reflect.Struct:
		if isModel(kind) {
			return kind
		}
		for _, field := range reflect.VisibleFields(kind) {
			if field.IsExported() && !isOmitted(reflect.Zero(kind), field) {
				if model := findModel(field.Type, seen); model != nil {
					return model
				}
			}
		}
	}
	return nil
}

func isModel(kind reflect.Type) bool {
	if reflect.PointerTo(kind).Implements(reflect.TypeFor[interface{ TableName() string }]()) {
		return true
	}
	return slices.ContainsFunc(reflect.VisibleFields(kind), func(field reflect.StructField) bool {
		return field.Tag.Get("gorm") != "" || field.Name == "ID" && hidesKey(kind, field)
	})
}

var primaryKeyTag = regexp.MustCompile(`(?i)primary_?key`)

// hidesKey reports whether JSON omits a field that identifies a row. Other hidden fields may be
// secrets. A type that decodes itself, as a provider's often does, is trusted to restore its own.
func hidesKey(kind reflect.Type, field reflect.StructField) bool {
	isKey := strings.HasSuffix(field.Name, "ID") || primaryKeyTag.MatchString(field.Tag.Get("gorm"))
	return isKey && field.IsExported() && isOmitted(reflect.Zero(kind), field) &&
		!reflect.PointerTo(kind).Implements(reflect.TypeFor[json.Unmarshaler]())
}

// hiddenKeyPrefix starts the extra members that keep a recorded model's identity.
const hiddenKeyPrefix = "oncegate:"

// saveHiddenKeys adds the keys that JSON hides to the encoded result, which a pointer leads to.
func saveHiddenKeys(pointer any, encoded []byte) ([]byte, error) {
	var content any
	if modelIn(reflect.TypeOf(pointer)) == nil || unmarshal(encoded, &content) != nil {
		return encoded, nil
	}
	eachHiddenKey(reflect.ValueOf(pointer), content, func(in object, name string, key any) {
		in[name] = key
	})
	return compact(content)
}

// restoreHiddenKeys sets the keys that saveHiddenKeys has stored. Older results have none.
func restoreHiddenKeys(pointer any, encoded []byte) {
	var content any
	if modelIn(reflect.TypeOf(pointer)) == nil || unmarshal(encoded, &content) != nil {
		return
	}
	eachHiddenKey(reflect.ValueOf(pointer), content, func(in object, name string, key any) {
		stored, _ := compact(in[name])
		_ = unmarshal(stored, key) // A recorded result replays even if the key's type has changed.
	})
}

// eachHiddenKey walks a value together with its decoded JSON, and gives a pointer to each key.
func eachHiddenKey(value reflect.Value, content any, visit func(in object, name string, key any)) {
	members, _ := content.(map[string]any)
	switch value.Kind() {
	case reflect.Pointer:
		eachHiddenKey(value.Elem(), content, visit)
	case reflect.Slice, reflect.Array:
		items, _ := content.([]any)
		for i := range min(value.Len(), len(items)) {
			eachHiddenKey(value.Index(i), items[i], visit)
		}
	case reflect.Map:
		// A map's values cannot be changed in place, and others may be reading the original.
		for _, key := range value.MapKeys() {
			item := reflect.New(value.Type().Elem()).Elem()
			item.Set(value.MapIndex(key))
			eachHiddenKey(item, members[fmt.Sprint(key)], visit)
			if !reflect.DeepEqual(item.Interface(), value.MapIndex(key).Interface()) {
				value.SetMapIndex(key, item)
			}
		}
	case reflect.Struct:
		for _, field := range reflect.VisibleFields(value.Type()) {
			inner, err := value.FieldByIndexErr(field.Index)
			switch {
			case members == nil || err != nil || !inner.CanSet():
			case hidesKey(value.Type(), field):
				visit(members, hiddenKeyPrefix+field.Name, inner.Addr().Interface())
			default:
				name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
				eachHiddenKey(inner, members[cmp.Or(name, field.Name)], visit)
			}
		}
	}
}
