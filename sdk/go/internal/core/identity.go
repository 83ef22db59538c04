package core

// Which database the journal has reached, and whether that is the one that may run a request.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

// identifyTimeout keeps a database that hangs from holding up the claims that would be replayed.
const identifyTimeout = 5 * time.Second

// The expressions that DATABASE_ID stands for. The short form lacks the last part. Aurora has only
// that one, and a stored pin of MariaDB may have it.
const (
	sqlIdentityParts = `token, (pg_control_system()).system_identifier,
    (SELECT oid FROM pg_database WHERE datname = current_database()), tableoid`
	sqlFullIdentity = `concat_ws('-', ` + sqlIdentityParts + `,
    left(pg_walfile_name(pg_current_wal_lsn()), 8))`
	sqlShortIdentity = `CASE WHEN NOT pg_is_in_recovery()
    THEN concat_ws('-', ` + sqlIdentityParts + `) END`

	sqlIdentityPartsMySQL = `token, /*!50700 @@server_uuid, */ /*M! @@server_id, */
    LEFT(SHA2(DATABASE(), 256), 8)`
	// The view "partitions" reads the file's time anew, whereas "tables" caches it per open handle.
	sqlFullIdentityMySQL = `CONCAT_WS('-', ` + sqlIdentityPartsMySQL + ` /*M! , (
    SELECT CONVERT(LEFT(SHA2(CONCAT(@@datadir, UNIX_TIMESTAMP(create_time)), 256), 16) USING ascii)
    FROM information_schema.partitions
    WHERE table_schema = DATABASE() AND table_name = 'oncegate_database') */)`
	sqlShortIdentityMySQL = `CONCAT_WS('-', ` + sqlIdentityPartsMySQL + `)`
)

var timelineRefusal = regexp.MustCompile(`wal_level must be set to|not supported for Aurora`)

// temporaryFileError matches MariaDB's errors for a temporary file that it cannot create or write.
// They undo a statement, but not its transaction.
var temporaryFileError = regexp.MustCompile(`^Error (1|3|1021)\b.*(\(temporary\)|#sql)`)

// withEitherView sends a statement. If MariaDB lacks the temporary file that the view "partitions"
// needs, the statement reads the same identity from the view "tables".
func withEitherView(text string, send func(text string) error) error {
	const view = "information_schema.partitions"
	err := send(text)
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		if temporaryFileError.MatchString(cause.Error()) && strings.Contains(text, view) {
			return send(strings.ReplaceAll(text, view, "information_schema.tables"))
		}
	}
	return err
}

func identityQuery(expression string) string {
	return "(SELECT " + expression + " FROM oncegate_database WHERE id = 1)"
}

func withShortIdentity(s statement) statement {
	return statement(strings.ReplaceAll(string(s), "DATABASE_ID", "SHORT_ID"))
}

// refusesTimeline recognizes Aurora PostgreSQL. Its failover loses no commit, so it needs none.
func refusesTimeline(err error) bool {
	return err != nil && timelineRefusal.MatchString(err.Error())
}

// pin is the identity of the only database that may run a request.
type pin struct {
	identity string
	// isMovable is set if no attempt can have run, so that a short pin of MariaDB is not kept.
	isMovable bool
}

// parts does not take the sign of a negative system identifier for a separator.
func (p pin) parts() int {
	return strings.Count(strings.ReplaceAll(p.identity, "--", "-"), "-") + 1
}

func (p pin) isOfOlderMariaDB() bool { return p.parts() == 3 && !p.isMovable }

// isShort reports which form of the identity a statement compares with the pin.
func (p pin) isShort(d *dialect) bool {
	if d == mysql {
		return p.isOfOlderMariaDB()
	}
	return p.parts() != 5
}

func (p pin) matches(identity string) bool {
	short := identity[:max(strings.LastIndex(identity, "-"), 0)]
	return identity == p.identity || short == p.identity && (p.parts() == 4 || p.isOfOlderMariaDB())
}

// elsewhere is the failure of an attempt that this database cannot run. That is routine, because a
// gateway learns from the marker.
type elsewhere struct{ marker, reason string }

func (e *elsewhere) Error() string { return e.reason + ", so nothing has run" }

// checkLocation fails if the request is pinned to another database, or if this one lacks a journal
// that the attempt may only continue.
func (a *Attempt) checkLocation(ctx context.Context) error {
	request := a.request
	if !request.isRequired {
		return nil
	}
	// This is one statement, because two connections can lead to different databases in a failover.
	var since sql.NullInt64
	var digest sql.NullString
	actual, err := a.journal.readIdentity(ctx, sqlLocate, Object{"key": request.key}, &since, &digest)
	if err != nil {
		return err
	}
	// Unless the cluster was restored, an earlier row belongs to an earlier request under this key.
	isCurrent := since.Valid && (since.Int64 >= request.since || request.restored == 1)

	var cause elsewhere
	switch {
	case !request.pin().matches(actual):
		cause.reason = "the request is pinned to another database"
		cause.marker = fmt.Sprintf("%s; database=%q", markerWrongDatabase, actual)
		if isCurrent && since.Int64 <= request.since && digest.String == request.digest {
			cause.marker += "; has-journal"
		}
	case request.entry == entryExisting && !isCurrent:
		cause.reason = "the request may only continue a journal, and has none"
		cause.marker = fmt.Sprintf("%s; database=%q", markerMissing, request.database)
	default:
		return nil
	}
	return &Error{Kind: ErrJournal, cause: &cause}
}

// readIdentity runs a statement whose first column is the identity, and scans the others into rest.
// A failover changes the identity, so it is never cached.
func (j *Journal) readIdentity(
	ctx context.Context, s statement, values Object, rest ...any,
) (string, error) {
	var identity sql.NullString
	columns := append([]any{&identity}, rest...)
	read := func(db session) error {
		err := db.each(ctx, s, values, func() {}, columns...)
		if refusesTimeline(err) {
			err = db.each(ctx, withShortIdentity(s), values, func() {}, columns...)
		}
		return err
	}
	if err := j.pool().use(ctx, read); err != nil || identity.Valid {
		return identity.String, err
	}

	token, err := RandomID()
	if err != nil {
		return "", err
	}
	if _, err := j.pool().run(ctx, sqlEnroll, Object{"attempt": token}); err != nil {
		return "", err
	}
	if err := j.pool().use(ctx, read); err != nil || identity.Valid {
		return identity.String, err
	}
	return "", Errorf(ErrJournal, "oncegate_database has no row; is this a replica?")
}

// Identity returns what a claim declares as its database. If that is down, the identity is empty,
// so that no step can run but replays still work.
func (j *Journal) Identity(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	identity, err := j.readIdentity(ctx, sqlIdentify, nil)
	if err != nil {
		j.Log().Warn("oncegate: the journal's database was not identified", "error", err)
	}
	return identity
}
