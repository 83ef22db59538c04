package core_test

// The rules that all clients share, as sdk/tests/vectors has them.

import (
	"encoding/json"
	"errors"
	"os"
	"testing"

	"oncegate/internal/core"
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
