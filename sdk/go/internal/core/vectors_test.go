package core_test

// The rules that all clients share, as sdk/tests/vectors has them.

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"oncegate"
	"oncegate/internal/core"
	"oncegate/internal/legacy"
)

func readVectors(t *testing.T, name string, into any) {
	if _, err := os.Stat("../../../tests"); err != nil {
		t.Skip("the vectors are in the repository, but not in the module")
	}
	content, err := os.ReadFile("../../../tests/vectors/" + name)
	expect(t, errors.Join(err, json.Unmarshal(content, into)), nil)
}

func TestRoutesMatchTheVectors(t *testing.T) {
	var vectors struct {
		Cases []struct {
			Route, Method, Path string
			Matches             bool
		}
		Invalid []string
	}
	readVectors(t, "routes.json", &vectors)
	for _, c := range vectors.Cases {
		if core.ParseRoutes([]string{c.Route}).Match(c.Method, c.Path) != c.Matches {
			t.Errorf("%+v does not hold", c)
		}
	}
	// The last two are forms of http.ServeMux.
	for _, text := range append(vectors.Invalid, "POST /files/{rest...}", "POST /{$}") {
		if core.IsRoute(text) {
			t.Errorf("%q was accepted", text)
		}
	}
}

func TestRedactionMatchesTheVectors(t *testing.T) {
	var vectors struct{ Dropped, Kept []string }
	readVectors(t, "redaction.json", &vectors)
	for _, name := range slices.Concat(vectors.Dropped, vectors.Kept) {
		original := &cardError{Context: map[string]string{name: "content"}}
		final, _ := legacy.ErrorAs[*cardError](nil).Describe(original, true)
		stored := final.Data
		if strings.Contains(fmt.Sprint(stored), "content") != slices.Contains(vectors.Kept, name) {
			t.Errorf("%s is stored as %v", name, stored)
		}
	}
}

type loginError struct {
	Sent  []map[string]string
	Pairs [][2]string
}

func (e *loginError) Error() string { return "expired" }

func TestOnlyTheAttemptThatReturnedAnErrorSeesItsListedNames(t *testing.T) {
	var vectors struct{ Listed []string }
	readVectors(t, "redaction.json", &vectors)
	for _, name := range vectors.Listed {
		attempt, log := unjournaled()
		original := &loginError{[]map[string]string{{name: "hidden"}}, [][2]string{{name, "hidden"}}}
		err := charge(attempt.FinalOn(oncegate.ErrorAs[*loginError](nil)), 0, original)

		var seen *loginError
		var stored *oncegate.FinalError
		expect(t, errors.As(err, &seen) && errors.As(err, &stored), true)
		expect(t, fmt.Sprint(*seen), fmt.Sprint(*original))
		expect(t, strings.Contains(fmt.Sprint(stored.Data), "hidden"), false)
		expect(t, strings.Count(log.String(), name), 1)
	}
}
