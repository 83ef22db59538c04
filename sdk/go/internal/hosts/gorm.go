package hosts

// A result is data. The copy of an ORM's model is stale and lacks what JSON hides, so a later step
// that saves it can overwrite columns or insert a second row.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"oncegate/internal/core"
)

var gormTransactionFrames = []string{"gorm.io/gorm.(*DB).Transaction"}

// A write through a global handle has no context that leads to its step, so its refusal is kept
// under the goroutine's name until the work ends.
var (
	refusedGoroutines sync.Map
	refusedCount      atomic.Int64
	// namelessRefusals counts those whose goroutine showed no name. It never decreases.
	namelessRefusals atomic.Int64
)

// CheckOutsideStep refuses a write that a step's work makes outside its transaction.
func CheckOutsideStep(ctx context.Context) error {
	switch frame := CurrentStack().innermost(workFrame, borrowedWorkFrame); {
	case frame == borrowedWorkFrame:
		noteRefusal()
	case frame != "" || !core.NoteForeignWrite(ctx):
		return nil
	}
	return core.ForeignWrite()
}

func noteRefusal() {
	name := GoroutineName()
	if name == "" {
		core.WarnOnce(slog.Default(), "this version of Go does not show which step has written "+
			"outside its transaction, so the steps that run beside it fail too; upgrade oncegate")
		namelessRefusals.Add(1)
		return
	}
	if _, isRepeated := refusedGoroutines.Swap(name, true); !isRepeated {
		refusedCount.Add(1)
	}
}

// RunGuardedWork does work in which [CheckOutsideStep] fails.
func (All) RunGuardedWork(work func()) (strayed core.Answer) {
	namelessBefore := namelessRefusals.Load()
	defer func() {
		if refusedCount.Load() > 0 && refusedGoroutines.CompareAndDelete(GoroutineName(), true) {
			refusedCount.Add(-1)
			strayed = core.Yes
		}
	}()
	asBorrowedWork(work)

	if namelessRefusals.Load() > namelessBefore {
		return core.Unknown
	}
	return core.No
}

// ModelIn implements [core.Models].
func (All) ModelIn(result reflect.Type) reflect.Type { return modelIn(result) }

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
			if field.IsExported() && !core.IsOmitted(reflect.Zero(kind), field) {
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
	return isKey && field.IsExported() && core.IsOmitted(reflect.Zero(kind), field) &&
		!reflect.PointerTo(kind).Implements(reflect.TypeFor[json.Unmarshaler]())
}

// hiddenKeyPrefix starts the extra members that keep a recorded model's identity.
const hiddenKeyPrefix = "oncegate:"

// SaveKeys implements [core.Models].
func (All) SaveKeys(pointer any, encoded []byte) ([]byte, error) {
	var content any
	if modelIn(reflect.TypeOf(pointer)) == nil || core.Unmarshal(encoded, &content) != nil {
		return encoded, nil
	}
	eachHiddenKey(reflect.ValueOf(pointer), content, func(in core.Object, name string, key any) {
		in[name] = key
	})
	return core.Compact(content)
}

// RestoreKeys implements [core.Models].
func (All) RestoreKeys(pointer any, encoded []byte) {
	var content any
	if modelIn(reflect.TypeOf(pointer)) == nil || core.Unmarshal(encoded, &content) != nil {
		return
	}
	eachHiddenKey(reflect.ValueOf(pointer), content, func(in core.Object, name string, key any) {
		stored, _ := core.Compact(in[name])
		// A recorded result replays even if the key's type has changed.
		_ = core.Unmarshal(stored, key)
	})
}

// eachHiddenKey walks a value together with its decoded JSON, and gives a pointer to each key.
func eachHiddenKey(
	value reflect.Value, content any, visit func(in core.Object, name string, key any),
) {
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
