package main

// The journal application that ../README.md describes.

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"time"

	_ "github.com/lib/pq"

	"oncegate"
)

var journal oncegate.Journal

type plan struct {
	ID, Run        string
	Steps          []struct{ Kind, Name string }
	Status, Reject int
	Catch, Throw   bool
}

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
	case http.StatusServiceUnavailable:
		return nil, oncegate.NothingSent(nil)
	}
	return nil, errors.New(response.Status)
}

func bodyOf[T any](r *http.Request) (body T) {
	return *must(&body, json.NewDecoder(r.Body).Decode(&body))
}

func planOf(id string) plan {
	p := convert[plan](must(control("/plan", object{"id": id})))
	p.ID = id
	return p
}

func (p plan) step(ctx context.Context, attempt *oncegate.Attempt, kind, name string) (any, error) {
	effect := object{"run": p.Run, "name": name}
	switch kind {
	case "call":
		return oncegate.Call(ctx, attempt, name, func(_ context.Context, key string) (any, error) {
			effect["key"] = key
			return control("/effect", effect)
		})
	case "call_once":
		return oncegate.CallOnce(ctx, attempt, name, func(context.Context) (any, error) {
			return control("/effect", effect)
		})
	}
	save := func(ctx context.Context, tx *sql.Tx) (any, error) {
		_, err := tx.ExecContext(ctx, "INSERT INTO payments (id, run) VALUES ($1, $2)", p.ID, p.Run)
		if err != nil {
			return nil, err
		}
		return control("/effect", effect)
	}
	return oncegate.Transaction(ctx, attempt, name, save)
}

func (p plan) follow(ctx context.Context, attempt *oncegate.Attempt) (results object, err error) {
	results = object{}
	for _, it := range p.Steps {
		point := object{"run": p.Run, "point": "before:" + it.Name}
		if _, err = control("/at", point); err != nil {
			return nil, err
		}
		if results[it.Name], err = p.step(ctx, attempt, it.Kind, it.Name); err != nil && !p.Catch {
			return nil, err
		}
	}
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
	p := planOf(bodyOf[plan](r).ID)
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
			p := planOf(id)
			attempt, err := journal.BeginWork(ctx, grant)
			if err != nil {
				return nil, err
			}
			return p.follow(ctx, attempt)
		})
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
	const options = "?sslmode=disable&binary_parameters=yes"
	journal.DB = must(sql.Open("postgres", os.Getenv("DATABASE_URL")+options))
	journal.DB.SetMaxOpenConns(20)
	journal.DB.SetMaxIdleConns(20)
	journal.IdleTimeout = must(time.ParseDuration(os.Getenv("IDLE_SECONDS") + "s"))
	must(0, journal.CreateTables(context.Background()))
	endpoints := []string{os.Getenv("ONCEGATE_URL")}
	client = must(oncegate.New(oncegate.Config{Endpoints: endpoints, APIKey: "dev"}))
	alice := func(*http.Request) string { return "alice" }
	plain := journal.Handler(http.HandlerFunc(pay))
	http.Handle("POST /plain/", plain)
	http.Handle("POST /guarded/", oncegate.Middleware{Client: client, Caller: alice}.Handler(plain))
	http.HandleFunc("POST /worker/pay", payAsWorker)
	http.HandleFunc("POST /admin", administer)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	emit(listener.Addr().(*net.TCPAddr).Port)
	panic(http.Serve(listener, nil))
}
