package legacy

import (
	"log/slog"
	"strings"
	"testing"

	"oncegate/internal/hosts"
)

func TestReplacedGinWriterIsReportedOnce(t *testing.T) {
	type buffering struct{ hosts.GinWriter }
	var text strings.Builder
	log := slog.New(slog.NewTextHandler(&text, nil))
	for range 2 {
		splitGinWriter(log, &buffering{})
	}
	if strings.Count(text.String(), "without its body; use oncegin") != 1 {
		t.Errorf("the log has %q", text.String())
	}
}
