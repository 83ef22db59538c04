package oncegate

import (
	"context"
	"database/sql"
	"encoding/json"
	"log/slog"
	"net/http"
	"time"

	"oncegate/internal/core"
)

// JournalSchema creates the tables of a [Journal] in PostgreSQL. Add it to your migrations, or
// call [Journal.CreateTables].
const JournalSchema = core.JournalSchema

// JournalSchemaMySQL is [JournalSchema] for MySQL and MariaDB.
const JournalSchemaMySQL = core.JournalSchemaMySQL

// Journal records a handler's steps in the application's PostgreSQL, MySQL or MariaDB database, so
// that a request of an operation with on_unknown = "resume" can run again after a crash without
// repeating an effect. It is safe for concurrent use, and needs no access to the cluster.
type Journal struct {
	// DB is a pool of connections to the primary, with any driver. Open one for the journal alone,
	// so that handlers that hold a connection cannot starve it.
	DB *sql.DB
	// IdleTimeout is how long a [Transaction] step may pause between statements before the
	// database ends it, so that another attempt can take over. The default is 10 seconds. A step
	// with calls gets at least two minutes.
	IdleTimeout time.Duration
	// Logger receives the failures that no caller sees. The default is [slog.Default].
	Logger *slog.Logger
}

func (j *Journal) core() *core.Journal { return (*core.Journal)(j) }

// JournalRecord is the journal of one request.
type JournalRecord struct {
	// State is "open", "finished" by an attempt, or "closed" by [Journal.Close].
	State string
	// Steps are in the order in which they started.
	Steps []StepRecord
	// Errors has the final error of each "failed" step, by its name.
	Errors map[string]json.RawMessage
}

// StepRecord is a step that has started.
type StepRecord struct {
	Name string
	// Kind is "call", "keyed_call", "call_once", "transaction", or "failed" after a final error.
	Kind string
	// ProviderKey is the idempotency key that a [Call] has sent.
	ProviderKey string
	// Result is nil while the step's outcome is unknown, and after a final error.
	Result json.RawMessage
	// Age is the time since the step started.
	Age time.Duration
}

// CreateTables creates the tables if they are missing. It adds what an older schema lacks, or logs
// the remedy if it cannot. Replicas may call it together.
func (j *Journal) CreateTables(ctx context.Context) error { return j.core().CreateTables(ctx) }

// Handler finishes a request's attempt when its response begins, and tells oncegate in a header
// whether the outcome is known. It logs a panic of an attempt, and responds with 500. It may be at
// any position. An operation with journal = "required" needs [Journal.Routes] instead.
func (j *Journal) Handler(next http.Handler) http.Handler {
	return mount(j.core().Log(), (&core.Wrapper{Journal: j.core()}).Serve, next)
}

// Routes is [Journal.Handler] for operations with journal = "required". The gateway resends their
// requests with a prefix before the path, which Routes removes. Put it around the router and around
// authentication, so that they see the request's own path:
//
//	http.ListenAndServe(address, journal.Routes(authenticate(mux), "POST /orders/{id}/pay"))
//
// List the routes whose handlers keep a journal, as the policy writes them. Routes panics if there
// is none, or if one is invalid.
func (j *Journal) Routes(next http.Handler, routes ...string) http.Handler {
	wrapper := &core.Wrapper{Journal: j.core(), Routes: core.ParseRoutes(routes)}
	return mount(j.core().Log(), wrapper.Serve, next)
}

// Begin begins the attempt of an HTTP request, given a context that derives from the request's.
// Call it after authentication, inside [Journal.Routes] or [Journal.Handler]. If the request has
// no Idempotency-Journal header, the attempt runs its steps and records nothing.
func (j *Journal) Begin(ctx context.Context) (*Attempt, error) {
	return begun(j.core().Begin(ctx))
}

// BeginWork begins the attempt of a worker. [Run] finishes it when the work returns.
func (j *Journal) BeginWork(ctx context.Context, grant *Grant) (*Attempt, error) {
	if grant == nil || grant.slot == nil {
		return nil, errorf(ErrJournal, "the grant is not a worker's; HTTP handlers call Begin")
	}
	return begun(grant.slot.Begin(ctx, j.core()))
}

// BeginHeader begins an attempt in a server other than net/http, from the request's
// Idempotency-Journal lines. Call [Attempt.Finish] for every response, even if this fails.
func (j *Journal) BeginHeader(ctx context.Context, lines []string) (*Attempt, error) {
	return begun(j.core().BeginHeader(ctx, lines))
}

func begun(attempt *core.Attempt, err error) (*Attempt, error) { return (*Attempt)(attempt), err }

// declareIn adds the journal, which may be nil, to a claim.
func (j *Journal) declareIn(ctx context.Context, c claim) {
	if j != nil {
		c.content["journal_database"] = j.core().Identity(ctx)
	}
}

// Prune deletes the finished and closed journals whose retention has passed, and counts them.
func (j *Journal) Prune(ctx context.Context) (total int64, err error) {
	return j.core().Prune(ctx)
}

// Inspect returns a request's journal, or nil if it has none. Here and in the other methods for
// operators, request is the whole value of the Idempotency-Journal header, or only its key.
func (j *Journal) Inspect(ctx context.Context, request string) (*JournalRecord, error) {
	found, err := j.core().Inspect(ctx, request)
	if found == nil {
		return nil, err
	}
	record := &JournalRecord{State: found.State, Errors: found.Errors}
	for _, step := range found.Steps {
		record.Steps = append(record.Steps, StepRecord(step))
	}
	return record, nil
}

// Close stops every attempt of a request from starting a step or finishing. Given the whole header
// value, it also stops a handler that has not created its journal yet.
func (j *Journal) Close(ctx context.Context, request string) error {
	return j.core().Close(ctx, request)
}

// Reopen lets the next attempt continue a closed journal.
func (j *Journal) Reopen(ctx context.Context, request string) error {
	return j.core().Reopen(ctx, request)
}

// Resolve records the result of a blocked step that took effect. The journal must be closed.
func (j *Journal) Resolve(ctx context.Context, request, step string, result any) error {
	return j.core().Resolve(ctx, request, step, result)
}

// Discard forgets a blocked step that had no effect, so that the next attempt makes the call. The
// journal must be closed, and the process that started the step must have ended.
func (j *Journal) Discard(ctx context.Context, request, step string) error {
	return j.core().Discard(ctx, request, step)
}
