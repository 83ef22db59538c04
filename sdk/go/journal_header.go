package oncegate

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

const (
	journalHeader = "Idempotency-Journal"

	markerComplete   = "complete"
	markerIncomplete = "incomplete"
	markerBlocked    = "blocked"

	identifierPattern = `"([ !#-\[\]-~]{1,128})"`
	parameterPattern  = `; *([a-z*][a-z0-9_.*-]*)(?:=("(?:[^"\\]|\\.)*"|[^;", ]+))?`
	itemPattern       = `^` + identifierPattern + `((?:` + parameterPattern + `)*)$`
)

var (
	headerItem       = regexp.MustCompile(itemPattern)
	headerParameter  = regexp.MustCompile(parameterPattern)
	headerIdentifier = regexp.MustCompile(`^` + identifierPattern + `$`)
	headerInteger    = regexp.MustCompile(`^[0-9]{1,15}$`)
	stepName         = regexp.MustCompile(`^[!#-\[\]-~]{1,128}$`)
)

func isComplete(marker string) bool { return strings.HasPrefix(marker, markerComplete) }

// journalRequest is the content of an Idempotency-Journal request header.
type journalRequest struct {
	key, digest                    string
	since, retentionMs, providerMs int64
	// restored is 1 or 0.
	restored   int
	isReleased bool
}

func parseJournalRequest(header string) (*journalRequest, error) {
	malformed := errorf(ErrJournal, "the %s header is malformed: %.400q", journalHeader, header)
	item := headerItem.FindStringSubmatch(strings.TrimSpace(header))
	if item == nil {
		return nil, malformed
	}
	given := map[string]string{"restored": "?0", "released": "?0"}
	for _, parameter := range headerParameter.FindAllStringSubmatch(item[2], -1) {
		given[parameter[1]] = parameter[2]
	}
	flags := map[string]int{"?0": 0, "?1": 1, "": 1}
	restored, isValid := flags[given["restored"]]
	released, isFlag := flags[given["released"]]
	integer := func(name string) int64 {
		isValid = isValid && headerInteger.MatchString(given[name])
		value, _ := strconv.ParseInt(given[name], 10, 64)
		return value
	}
	request := &journalRequest{
		key:         item[1],
		digest:      strings.Trim(given["digest"], `"`),
		since:       integer("since"),
		retentionMs: 1000 * integer("retention"),
		providerMs:  1000 * integer("provider"),
		restored:    restored,
		isReleased:  released == 1,
	}
	if !isValid || !isFlag || !headerIdentifier.MatchString(given["digest"]) {
		return nil, malformed
	}
	return request, nil
}

// newAttempt returns the statement parameters of another attempt of the request.
func (r *journalRequest) newAttempt() (object, error) {
	id, err := randomID()
	return object{
		"key":          r.key,
		"digest":       r.digest,
		"since":        r.since,
		"retention_ms": r.retentionMs,
		"expires_at":   r.since + r.retentionMs,
		"restored":     r.restored,
		"attempt":      id,
	}, err
}

// providerKey has the form of a random UUID, which some providers require.
func providerKey(journalKey string, began int64, step string) string {
	hash := sha256.Sum256(fmt.Appendf(nil, "%s\n%d\n%s", journalKey, began, step))
	hash[6], hash[8] = hash[6]&0x0f|0x40, hash[8]&0x3f|0x80
	return keyText([16]byte(hash[:16]))
}
