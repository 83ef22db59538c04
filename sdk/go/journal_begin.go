package oncegate

// How an attempt becomes the holder of its journal, in the right database.

import (
	"cmp"
	"context"
	"database/sql"
	"slices"
	"time"
)

// identifyTimeout keeps a database that hangs from holding up the claims that would be replayed.
const identifyTimeout = 5 * time.Second

// wrongDatabase is the failure of an attempt whose request is pinned to another database.
type wrongDatabase struct{ actual string }

func (e *wrongDatabase) Error() string {
	return "the request is pinned to another database, so nothing has run"
}

func (a *Attempt) begin(ctx context.Context) (err error) {
	if a.request == nil {
		return a.slot.malformed
	}
	a.reporter.update(func(r *report) {
		r.isWanted = a.request.wantsReport
		r.isLost = a.request.isLost
		r.Verify = a.request.isVerified
	})
	if a.values, err = a.request.newAttempt(); err != nil {
		return err
	}
	if a.request.isRequired {
		a.values["database"] = a.request.database
	}

	err = a.take(ctx)
	if err == nil {
		a.reporter.update(func(r *report) { r.begin(a.record) })
	} else if details(err).Kind != ErrJournal {
		err = cmp.Or(a.checkDatabase(ctx), err)
	}
	return err
}

// take creates the request's journal or takes it over.
func (a *Attempt) take(ctx context.Context) error {
	open, err := a.stepsThatMustExist(ctx)
	changes := func(next statement) (isChanged bool) {
		if err == nil {
			isChanged, err = a.journal.pool().changes(ctx, next, a.values)
		}
		return isChanged
	}
	creates := func() bool {
		a.hasCreated = changes(sqlCreate)
		return a.hasCreated
	}

	mayBeNew := !a.request.needsJournal()
	a.record = &JournalRecord{State: "open", began: a.request.beginning()}
	if mayBeNew && creates() {
		return nil
	}
	if a.request.isReleased {
		changes(sqlRevive)
	}
	if !changes(sqlTakeOver) && mayBeNew && changes(sqlReplace) {
		changes(sqlClear)
	}
	if err != nil {
		return err
	}

	found, err := a.journal.load(ctx, a.request.key)
	switch {
	case err == nil && found.isBehind(a.request, open):
		return blocked("", "behind", "reported steps are missing; is this the same database?")
	case found == nil && (creates() || err != nil):
		return err
	case found == nil:
		return blocked("", "pruned", "the request is older than the retention, and has no journal")
	case found.State == "closed":
		return blocked("", "closed", "an operator has closed the journal")
	case found.since > a.request.since || found.digest != a.request.digest:
		return blocked("", "reused", "the journal belongs to another request")
	}
	a.record = found
	a.isFinished = found.State == "finished"
	return asHolder(a.holds(found), nil)
}

// stepsThatMustExist returns the steps that were reported as open. An operator who has just
// reopened the journal may have discarded them.
func (a *Attempt) stepsThatMustExist(ctx context.Context) ([]string, error) {
	if len(a.request.open) == 0 {
		return nil, nil
	}
	found, err := a.journal.load(ctx, a.request.key)
	if found != nil && found.State != "finished" && !found.holder.Valid {
		return nil, nil
	}
	return a.request.open, err
}

// isBehind reports whether the journal, which may be nil, lacks something that oncegate has seen.
func (r *JournalRecord) isBehind(request *journalRequest, open []string) bool {
	if r == nil || r.since < request.since && r.State == "finished" {
		return request.needsJournal()
	}
	if r.since != request.since {
		return false
	}
	var results int64
	for _, step := range r.Steps {
		if step.Result != nil {
			results++
		}
	}
	isMissing := func(name string) bool { return r.step(name) == nil }
	return results < request.finished || slices.ContainsFunc(open, isMissing) ||
		request.began != 0 && r.began != request.began
}

func (a *Attempt) holds(found *JournalRecord) bool {
	return found != nil && found.holder.String == a.values["attempt"]
}

func asHolder(isHolder bool, err error) error {
	if err == nil && !isHolder {
		return errorf(ErrSuperseded, "another attempt or an operator has taken the journal")
	}
	return err
}

// checkDatabase fails if the request is pinned to another database.
func (a *Attempt) checkDatabase(ctx context.Context) error {
	if !a.request.isRequired {
		return nil
	}
	actual, err := a.journal.identify(ctx)
	if err == nil && actual != a.request.database {
		return &Error{Kind: ErrJournal, cause: &wrongDatabase{actual}}
	}
	return err
}

// identify returns the database's identity. A failover changes it, so it is never cached.
func (j *Journal) identify(ctx context.Context) (string, error) {
	var identity sql.NullString
	if err := j.pool().scan(ctx, sqlIdentify, nil, &identity); err != nil || identity.Valid {
		return identity.String, err
	}
	token, err := randomID()
	if err != nil {
		return "", err
	}
	if _, err := j.pool().run(ctx, sqlEnroll, object{"attempt": token}); err != nil {
		return "", err
	}
	err = j.pool().scan(ctx, sqlIdentify, nil, &identity.String)
	return identity.String, err
}

// declareIn adds the journal, which may be nil, to a claim. If the database is down, the identity
// is empty, so that no step can run but replays still work.
func (j *Journal) declareIn(ctx context.Context, c claim) {
	if j == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	identity, err := j.identify(ctx)
	if err != nil {
		j.log().Warn("oncegate: the journal's database was not identified", "error", err)
	}
	c.content["journal_database"] = identity
}
