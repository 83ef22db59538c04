package core

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	JournalHeader = "Idempotency-Journal"

	markerComplete      = "complete"
	markerIncomplete    = "incomplete"
	markerBlocked       = "blocked"
	markerEffects       = "complete; effects"
	markerNotBegun      = "not-begun"
	markerWrongDatabase = "wrong-database"
	markerMissing       = "missing"

	entryAlways   = "always"
	entryOrdinary = "ordinary"
	entryExisting = "existing"
	entryKnown    = "known"

	identifierPattern = `"([ !#-\[\]-~]{1,128})"`
	parameterPattern  = `; *([a-z*][a-z0-9_.*-]*)(?:=("(?:[^"\\]|\\.)*"|[^;", ]+))?`
	itemPattern       = `^` + identifierPattern + `((?:` + parameterPattern + `)*)$`
)

var (
	headerItem       = regexp.MustCompile(itemPattern)
	headerParameter  = regexp.MustCompile(parameterPattern)
	headerIdentifier = regexp.MustCompile(`^` + identifierPattern + `$`)
	headerInteger    = regexp.MustCompile(`^[0-9]{1,15}$`)
	headerFlag       = regexp.MustCompile(`^(\?[01])?$`)
	headerDatabase   = regexp.MustCompile(`^("[A-Za-z0-9-]{0,128}")?$`)
	headerNames      = regexp.MustCompile(`^("[ !#-\[\]-~]*")?$`)
	headerEntry      = regexp.MustCompile(`^(always|ordinary|existing|known)?$`)
	stepName         = regexp.MustCompile(`^[!#-\[\]-~]{1,128}$`)
)

func IsComplete(marker string) bool { return strings.HasPrefix(marker, markerComplete) }

// journalRequest is the content of an Idempotency-Journal request header.
type journalRequest struct {
	key, digest                    string
	since, retentionMs, providerMs int64
	// restored is 1 or 0.
	restored                            int
	isReleased, wantsReport, isVerified bool
	// finished is the number of results that the journal must have.
	finished     int64
	decision     stepDecision
	interruption interruption

	isRequired bool
	// database is the only one in which an attempt of a required journal may run.
	database string
	// isMovable is set if no attempt can have run, so that a short pin of MariaDB is not kept.
	isMovable bool
	// entry says how the request may enter. It is empty in a grant.
	entry string
	// began and open are what earlier attempts have reported. began is 0 if none has.
	began int64
	open  []string
	// isContinued is set if an earlier attempt may have run.
	isContinued bool
	// isLost is set if the request has moved to a database that may lack steps.
	isLost bool
	// started has the only steps that may have started before that move, if hasStarted is set.
	started    []string
	hasStarted bool

	storesRejections bool
}

// needsJournal reports whether the request's journal must exist already.
func (r *journalRequest) needsJournal() bool {
	isReported := r.finished > 0 || len(r.open) > 0
	return r.entry == entryExisting || isReported || !r.isLost && (r.began != 0 || r.isReleased)
}

// mayHaveStarted reports whether a lost request may have started the step in its former database.
func (r *journalRequest) mayHaveStarted(step string) bool {
	return !r.hasStarted || slices.Contains(r.started, step)
}

func (r *journalRequest) pin() pin { return pin{r.database, r.isMovable} }

// beginning is the began of a new journal. One that replaces a lost one keeps its provider keys.
func (r *journalRequest) beginning() int64 { return cmp.Or(r.began, r.since) }

func parseJournalRequest(header string) (*journalRequest, error) {
	malformed := Errorf(ErrJournal, "the %s header is malformed: %.400q", JournalHeader, header)
	item := headerItem.FindStringSubmatch(strings.TrimSpace(header))
	if item == nil {
		return nil, malformed
	}
	p := parseParameters(item[2])
	request := &journalRequest{
		key:         item[1],
		digest:      p.read("digest", headerIdentifier),
		since:       p.integer("since"),
		retentionMs: 1000 * p.integer("retention"),
		providerMs:  1000 * p.integer("provider"),
		finished:    p.integer("finished"),
		isReleased:  p.flag("released"),
		wantsReport: p.flag("report"),
		isVerified:  isVerifying && p.flag("verify"),

		isRequired:       p.flag("required"),
		database:         p.read("database", headerDatabase),
		isMovable:        p.flag("movable"),
		began:            p.integer("began"),
		open:             strings.Fields(p.read("open", headerNames)),
		isContinued:      p.flag("continued"),
		isLost:           p.flag("lost"),
		started:          strings.Fields(p.read("started", headerNames)),
		hasStarted:       p.given["started"] != "",
		storesRejections: p.flag("stores"),
	}
	if request.isRequired {
		request.entry = p.read("entry", headerEntry)
	}
	if p.flag("restored") {
		request.restored = 1
	}
	if d := &request.decision; p.given["decision"] != "" {
		d.action, request.providerMs = p.text("decision"), 1000*p.integer("remembered")
		d.step, d.start = p.read("step", headerIdentifier), p.read("start", headerIdentifier)
		if result, err := base64.RawURLEncoding.DecodeString(p.text("result")); err == nil {
			d.result = result
		}
	}
	if request.isVerified {
		request.interruption = interruption{p.text("interrupt"), p.text("at")}
	}
	if p.isMalformed {
		return nil, malformed
	}
	return request, nil
}

type parameters struct {
	given       map[string]string
	isMalformed bool
}

func parseParameters(text string) *parameters {
	given := map[string]string{}
	for _, parameter := range headerParameter.FindAllStringSubmatch(text, -1) {
		given[parameter[1]] = cmp.Or(parameter[2], "?1")
	}
	p := &parameters{given: given}

	// Such a parameter only makes a library that does not know entry require its journal.
	if name := p.text("ignore"); name == "began" || name == "released" || name == "finished" {
		delete(given, name)
	}
	for _, name := range []string{"finished", "began"} {
		given[name] = cmp.Or(given[name], "0")
	}
	return p
}

func (p *parameters) text(name string) string { return strings.Trim(p.given[name], `"`) }

func (p *parameters) read(name string, form *regexp.Regexp) string {
	p.isMalformed = p.isMalformed || !form.MatchString(p.given[name])
	return p.text(name)
}

func (p *parameters) flag(name string) bool { return p.read(name, headerFlag) == "?1" }

func (p *parameters) integer(name string) int64 {
	value, _ := strconv.ParseInt(p.read(name, headerInteger), 10, 64)
	return value
}

// newAttempt returns the statement parameters of another attempt of the request.
func (r *journalRequest) newAttempt() (Object, error) {
	id, err := RandomID()
	return Object{
		"key":          r.key,
		"digest":       r.digest,
		"since":        r.since,
		"began":        r.beginning(),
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
	return fmt.Sprintf("%x-%x-%x-%x-%x", hash[:4], hash[4:6], hash[6:8], hash[8:10], hash[10:16])
}

func RandomID() (string, error) {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		return "", Errorf(ErrUnavailable, "%w", err)
	}
	return hex.EncodeToString(id[:]), nil
}
