package oncegate

// The routes of a required journal, and the prefix with which a gateway sends their requests.

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

const requiredPrefix = "/.oncegate/journal/v1/required/attempt/of"

// Routes is [Journal.Handler] for operations with journal = "required". It must be the Handler of
// the [http.Server] itself, so that authentication and routing see the request's own path:
//
//	http.ListenAndServe(address, journal.Routes(authenticate(mux), "POST /orders/{id}/pay"))
//
// List the routes whose handlers keep a journal, as the policy writes them. Routes panics if there
// is none, or if one is invalid.
func (j *Journal) Routes(next http.Handler, routes ...string) http.Handler {
	return &routedHandler{journal: j, next: watchGinEngine(next), routes: parseRoutes(routes)}
}

type routedHandler struct {
	journal *Journal
	next    http.Handler
	routes  routeList
}

var refusals = map[string]string{
	"position": "Journal.Routes must be the Handler of the http.Server, " +
		"because a layer around it would authorize or route by the prefixed path",
	"header": "the request has the prefix of a required journal, but not its header",
	"route":  "the route requires a journal, but Journal.Routes does not list it",
	"prefix": "the request requires a journal, but a proxy has removed the prefix from its path",
}

func (h *routedHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	slot := newSlot(h.journal, r.Header.Values(journalHeader))
	path, isPrefixed := strings.CutPrefix(sentPath(r.URL), requiredPrefix+"/")
	server, _ := r.Context().Value(http.ServerContextKey).(*http.Server)
	switch {
	case !isPrefixed && !slot.isRequired():
		if len(slot.header) > 0 && h.routes.match(r.Method, path) {
			slot.beginOnDemand(r.Context())
		}
		slot.serve(w, r, h.next)
	case !isPrefixed:
		h.refuse(w, r, "prefix", http.StatusNotFound)
	case server == nil || server.Handler != http.Handler(h):
		h.refuse(w, r, "position", http.StatusInternalServerError)
	case !slot.isRequired():
		h.refuse(w, r, "header", http.StatusNotFound)
	case !h.routes.match(r.Method, path):
		h.refuse(w, r, "route", http.StatusNotFound)
	default:
		slot.isDeclared = true
		slot.beginOnDemand(r.Context())
		own := withoutPrefix(r)
		defer removeUploads(r, own)
		slot.serve(w, own, h.next)
	}
}

func sentPath(u *url.URL) string { return cmp.Or(u.RawPath, u.EscapedPath()) }

func withoutPrefix(r *http.Request) *http.Request {
	own := r.Clone(r.Context())
	own.URL.Path = strings.TrimPrefix(r.URL.Path, requiredPrefix)
	own.URL.RawPath = strings.TrimPrefix(r.URL.RawPath, requiredPrefix)
	own.RequestURI = strings.Replace(r.RequestURI, requiredPrefix, "", 1)
	return own
}

func (h *routedHandler) refuse(w http.ResponseWriter, r *http.Request, reason string, status int) {
	warnOnce(h.journal.log(), refusals[reason], "method", r.Method, "path", r.URL.Path)
	w.Header().Set(journalHeader, fmt.Sprintf("refused; reason=%q", reason))
	http.Error(w, "oncegate: "+refusals[reason], status)
}

type routeList []route

type route struct {
	method   string
	segments []routeSegment
	// hasRest is set if the last segment stands for one or more.
	hasRest bool
}

// routeSegment is a literal, or a parameter that the literal follows.
type routeSegment struct {
	hasParameter bool
	literal      string
}

var (
	routeForm   = regexp.MustCompile(`^([A-Z]+) +(/\S*)$`)
	segmentForm = regexp.MustCompile(`^(\{[\w-]+\})?([^{}<>*?#]*)$`)
	restForm    = regexp.MustCompile(`/\{\*[\w-]+\}$`)
)

func parseRoutes(texts []string) (routes routeList) {
	if len(texts) == 0 {
		panic(`oncegate: list the routes that keep a journal, such as "POST /payments"`)
	}
	for _, text := range texts {
		parsed, isValid := parseRoute(text)
		if !isValid {
			const forms = `"POST /orders/{id}/pay" or "POST /files/{*rest}"`
			panic(fmt.Sprintf("oncegate: the route %q must have a form like %s", text, forms))
		}
		routes = append(routes, parsed)
	}
	return routes
}

func parseRoute(text string) (parsed route, isValid bool) {
	parts := routeForm.FindStringSubmatch(text)
	if parts == nil {
		return route{}, false
	}
	parsed = route{method: parts[1], hasRest: restForm.MatchString(parts[2])}
	for _, segment := range splitPath(restForm.ReplaceAllString(parts[2], "/{rest}")) {
		found := segmentForm.FindStringSubmatch(segment)
		if found == nil || segment[0] == ':' {
			return route{}, false
		}
		literal, isValid := decodeSegment(found[2])
		if !isValid {
			return route{}, false
		}
		parsed.segments = append(parsed.segments, routeSegment{found[1] != "", literal})
	}
	return parsed, true
}

func splitPath(path string) []string {
	return strings.FieldsFunc(path, func(character rune) bool { return character == '/' })
}

// decodeSegment also finds dots beside an escaped slash, since many routers split the decoded path.
func decodeSegment(raw string) (decoded string, isValid bool) {
	decoded, err := url.PathUnescape(raw)
	parts := splitPath(decoded)
	hasDots := slices.Contains(parts, ".") || slices.Contains(parts, "..")
	return strings.ToLower(decoded), err == nil && !hasDots
}

func (l routeList) match(method, rawPath string) bool {
	var segments []string
	for _, raw := range splitPath(rawPath) {
		decoded, isValid := decodeSegment(raw)
		if !isValid {
			return false
		}
		segments = append(segments, decoded)
	}
	return slices.ContainsFunc(l, func(r route) bool { return r.match(method, segments) })
}

func (r route) match(method string, segments []string) bool {
	if r.hasRest {
		segments = segments[:min(len(segments), len(r.segments))]
	}
	return method == r.method && slices.EqualFunc(r.segments, segments, routeSegment.match)
}

func (s routeSegment) match(text string) bool {
	parameter, hasLiteral := strings.CutSuffix(text, s.literal)
	return hasLiteral && (parameter != "") == s.hasParameter
}
