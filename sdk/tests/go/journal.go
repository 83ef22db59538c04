package main

// The journal application that ../README.md describes.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"oncegate"
)

var (
	journal  *oncegate.Journal
	transact transactor
)

type plan struct {
	ID, Run                         string
	Steps                           []step
	Status, Reject                  int
	Catch, Throw, Together, Details bool
	StartOver                       bool `json:"start_over"`
}

type step struct {
	Kind, Name            string
	Key                   *string
	Final                 any
	Undo, Calls           []step
	SQL                   []string
	Payload               any
	Swallow, Catch, Retry bool
}

type declined struct{ Code string }

func (d *declined) Error() string { return "declined: " + d.Code }

func control(path string, message object) (result json.RawMessage, err error) {
	body := bytes.NewReader(must(json.Marshal(message)))
	response, err := http.Post(os.Getenv("CONTROL_URL")+path, "application/json", body)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	switch response.StatusCode {
	case http.StatusOK:
		err = json.NewDecoder(response.Body).Decode(&result)
		return result, err
	case http.StatusPaymentRequired:
		refusal := &declined{}
		return nil, must(refusal, json.NewDecoder(response.Body).Decode(refusal))
	case http.StatusServiceUnavailable:
		return nil, oncegate.NothingSent(nil)
	}
	return nil, errors.New(response.Status)
}

func bodyOf[T any](r *http.Request) (body T) {
	return *must(&body, json.NewDecoder(r.Body).Decode(&body))
}

func planOf(id string) (plan, error) {
	answer, err := control("/plan", object{"id": id})
	if err != nil {
		return plan{}, err
	}
	p := convert[plan](answer)
	p.ID = id
	return p, nil
}

func (p plan) step(
	ctx context.Context, attempt *oncegate.Attempt, next step, results *sync.Map,
) (any, error) {
	message := object{"run": p.Run, "name": next.Name}
	effect := func(context.Context) (any, error) {
		result, err := control("/effect", message)
		if string(result) == `"unrecordable"` {
			return make(chan int), nil
		}
		return result, err
	}
	switch next.Final {
	case "all":
		attempt = attempt.FinalOn(oncegate.ErrorAs[*declined](nil), oncegate.ErrorAs[error](nil))
	case true:
		attempt = attempt.FinalOn(oncegate.ErrorAs[*declined](nil))
	}
	if next.Payload != nil {
		attempt = attempt.WithPayload(next.Payload)
	}
	switch next.Kind {
	case "call":
		var options []oncegate.CallOption
		if next.Key != nil {
			options = append(options, oncegate.WithKey(*next.Key))
		}
		call := func(ctx context.Context, key string) (any, error) {
			message["key"] = key
			return effect(ctx)
		}
		return oncegate.Call(ctx, attempt, next.Name, call, options...)
	case "call_once":
		return oncegate.CallOnce(ctx, attempt, next.Name, effect)
	}

	if next.Calls != nil {
		attempt = attempt.WithCalls()
	}
	if next.SQL == nil {
		next.SQL = []string{payment{p.ID, p.Run}.statement()}
	}
	save := func(ctx context.Context, exec func(string) error) (any, error) {
		for _, text := range next.SQL {
			if err := exec(text); err != nil && !next.Swallow {
				return nil, err
			}
		}
		inner := plan{ID: p.ID, Run: p.Run}
		ambient := oncegate.CurrentAttempt(ctx)
		if err := inner.inOrder(ctx, ambient, next.Calls, results); err != nil {
			return nil, err
		}
		return effect(ctx)
	}
	result, err := transact(ctx, attempt, next, save)
	if err != nil && next.Retry {
		return transact(ctx, attempt, next, save)
	}
	return result, err
}

func (p plan) inOrder(
	ctx context.Context, attempt *oncegate.Attempt, steps []step, results *sync.Map,
) error {
	for _, next := range steps {
		point := object{"run": p.Run, "point": "before:" + next.Name}
		if _, err := control("/at", point); err != nil {
			return err
		}
		result, err := p.step(ctx, attempt, next, results)
		isDeclined := errors.As(err, new(*declined)) || errors.Is(err, oncegate.ErrFinal)
		if next.Undo != nil && isDeclined {
			results.Store(next.Name, object{"declined": true})
			return p.inOrder(ctx, attempt, next.Undo, results)
		}
		if results.Store(next.Name, result); err != nil && !p.Catch && !next.Catch {
			return err
		}
	}
	return nil
}

func (p plan) follow(ctx context.Context, attempt *oncegate.Attempt) (results object, err error) {
	if p.Details {
		attempt.ReportDetails()
	}
	var shared sync.Map
	if p.Together {
		ended := make(chan error)
		for _, next := range p.Steps {
			go func() { ended <- p.inOrder(ctx, attempt, []step{next}, &shared) }()
		}
		for range p.Steps {
			err = errors.Join(err, <-ended)
		}
	} else {
		err = p.inOrder(ctx, attempt, p.Steps, &shared)
	}
	if err == nil && p.StartOver {
		err = attempt.StartOver()
	}
	if err != nil {
		return nil, err
	}
	results = object{}
	shared.Range(func(name, result any) bool {
		results[name.(string)] = result
		return true
	})
	if _, err = control("/at", object{"run": p.Run, "point": "end"}); p.Throw {
		err = errors.New("planned")
	}
	return results, err
}

func respond(w http.ResponseWriter, status int, body any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // The client may have left.
}

func pay(w http.ResponseWriter, r *http.Request) {
	p, err := planOf(bodyOf[plan](r).ID)
	if err != nil {
		p.Reject = http.StatusInternalServerError
	}
	if p.Reject != 0 {
		w.WriteHeader(p.Reject)
		return
	}
	results, err := p.follow(r.Context(), must(journal.Begin(r.Context())))
	if p.Throw {
		panic(err)
	}
	respond(w, p.Status, results, err)
}

func payAsWorker(w http.ResponseWriter, r *http.Request) {
	id := bodyOf[plan](r).ID
	results, err := oncegate.Run(context.Background(), client, "resumed", id, id,
		func(ctx context.Context, grant *oncegate.Grant) (object, error) {
			p := must(planOf(id))
			attempt, err := journal.BeginWork(ctx, grant)
			if err != nil {
				return nil, err
			}
			return p.follow(ctx, attempt)
		}, oncegate.WithJournal(journal))
	respond(w, http.StatusOK, results, err)
}

func administer(w http.ResponseWriter, r *http.Request) {
	c := bodyOf[struct {
		Action, Journal, Step string
		Result                any
	}](r)
	var answer any
	err := errors.New("unknown action")
	switch ctx := r.Context(); c.Action {
	case "prune":
		answer, err = journal.Prune(ctx)
	case "close":
		err = journal.Close(ctx, c.Journal)
	case "reopen":
		err = journal.Reopen(ctx, c.Journal)
	case "resolve":
		err = journal.Resolve(ctx, c.Journal, c.Step, c.Result)
	case "discard":
		err = journal.Discard(ctx, c.Journal, c.Step)
	case "inspect":
		answer, err = journal.Inspect(ctx, c.Journal)
	}
	respond(w, http.StatusOK, answer, err)
}

func serveJournal() {
	journal, transact = openAdapter(os.Getenv("ADAPTER"), 20)
	journal.IdleTimeout = must(time.ParseDuration(os.Getenv("IDLE_SECONDS") + "s"))
	must(0, journal.CreateTables(context.Background()))
	endpoints := []string{os.Getenv("ONCEGATE_URL")}
	client = must(oncegate.New(oncegate.Config{Endpoints: endpoints, APIKey: "dev"}))
	alice := func(*http.Request) string { return "alice" }
	protect := oncegate.Middleware{Client: client, Caller: alice}
	guarded := protect.WithJournal(journal, "POST /guarded/pay").Handler(http.HandlerFunc(pay))
	http.HandleFunc("POST /plain/", pay)
	http.Handle("POST /guarded/", guarded)
	http.HandleFunc("POST /worker/pay", payAsWorker)
	http.HandleFunc("POST /admin", administer)
	listener := must(net.Listen("tcp", "127.0.0.1:"+os.Getenv("PORT")))
	emit(listener.Addr().(*net.TCPAddr).Port)
	routed := journal.Routes(http.DefaultServeMux, "POST /plain/pay", "POST /guarded/pay")
	panic(http.Serve(listener, routed))
}
