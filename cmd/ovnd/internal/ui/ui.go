// Package ui serves a page that shows a node and its swarm.
//
// Rates are payload in both directions over 5 s. If the graph has more than 16 edges, only the edges of the highlighted
// service show rates. Counts include the hour before ovnd ui started. The page keeps up to 10,000 flows, and drops a
// flow after an idle hour. More than 3 outside addresses or unresolved names become one box, and so do more than 6
// outside names, guests, containers or nodes.
package ui

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	_ "embed"
	"encoding/json"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/docs"
)

var (
	//go:embed page.html
	markup string
	//go:embed page.css
	pageStyles string
	//go:embed graph.css
	graphStyles string
	//go:embed page.js
	pageScript string
	//go:embed layout.js
	layoutScript string
	//go:embed graph.js
	graphScript string
	//go:embed filter.js
	filterScript string
)

// page returns the page as one document, whose styles and scripts have the nonce of the Content-Security-Policy.
func page(nonce string) string {
	return strings.NewReplacer("NONCE", nonce, "STYLES", pageStyles+graphStyles, "SCRIPTS", pageScript+layoutScript+graphScript+filterScript).Replace(markup)
}

// State is what the page shows.
type State struct {
	Error    string         `json:"error,omitempty"` // why the rest is old or missing
	Manager  bool           `json:"manager"`         // else only what this node knows
	Nodes    []Node         `json:"nodes"`
	Services []Service      `json:"services"`
	Tasks    []Task         `json:"tasks"`
	Events   []Event        `json:"events"` // newest first
	Counters types.Counters `json:"counters"`
	Faults   []string       `json:"faults,omitempty"` // those of Counters, in words
	Totals   Totals         `json:"totals"`
	Graph    *Graph         `json:"graph,omitempty"`
}

// A Node of the swarm.
type Node struct {
	ID    string `json:"id"`
	Name  string `json:"name"`
	IP    string `json:"ip"`
	Self  bool   `json:"self,omitempty"`
	Role  string `json:"role,omitempty"`  // manager, leader or worker
	State string `json:"state,omitempty"` // ready, down, …; drained and paused nodes say so
	// Warnings has the health warnings that the node has reported to the managers, one a line.
	Warnings string `json:"warnings,omitempty"`
}

// A Service of the swarm, or of Compose.
type Service struct {
	ID       string   `json:"id"`
	Name     string   `json:"name"`
	Image    string   `json:"image"`
	Running  uint64   `json:"running"`
	Desired  uint64   `json:"desired"`
	Ports    []string `json:"ports"`
	Networks []string `json:"networks"`
	Update   string   `json:"update,omitempty"` // state of the last update, unless completed
	Compose  bool     `json:"compose,omitempty"`
}

// A Task of a service, or a command of `ovnd run`.
type Task struct {
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	ServiceID string    `json:"service,omitempty"`
	NodeID    string    `json:"node"`
	State     string    `json:"state"`
	Error     string    `json:"error,omitempty"`
	Since     time.Time `json:"since,omitzero"`
}

// An Event of the swarm.
type Event struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}

// A Server serves the page, and its data to clients that have the key. The page sends the key
// in a header: a browser would send a cookie to every port of this machine's address, also to
// the servers of other users.
type Server struct {
	key     string
	once    atomic.Pointer[string] // a key that is good for one request; nil: there is none
	nonce   string
	load    func(context.Context) State
	reasons map[string]docs.DropReason
}

// New returns a server of the states that load returns.
func New(load func(context.Context) State) *Server {
	return &Server{key: rand.Text(), nonce: rand.Text(), load: load, reasons: docs.DropReasons()}
}

// URL returns the page's address, with the key, on a listener.
func (s *Server) URL(ln net.Listener) string {
	return address(ln, s.key)
}

// BrowserURL returns an address that works only once, for a browser's command line,
// which other users of the machine can read.
func (s *Server) BrowserURL(ln net.Listener) string {
	key := rand.Text()
	s.once.Store(&key)
	return address(ln, key)
}

// address returns the page's address with a key in the fragment, which browsers do not send.
func address(ln net.Listener, key string) string { return "http://" + ln.Addr().String() + "/#" + key }

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'; connect-src 'self'; img-src data:; "+
		"script-src 'nonce-"+s.nonce+"'; style-src 'nonce-"+s.nonce+"'")
	if !loopback(r.Host) {
		http.Error(w, "this page is served at a loopback address only", http.StatusForbidden) // else a foreign name could lead here
		return
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		http.Error(w, "the page only reads", http.StatusMethodNotAllowed)
		return
	}
	if r.URL.Path == "/" {
		h.Set("Content-Type", "text/html; charset=utf-8")
		_, _ = w.Write([]byte(page(s.nonce))) // an error means that the browser has gone
		return
	}
	key, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	authorized := s.valid(key)
	if !authorized && r.URL.Path == "/key" {
		authorized = s.spend(key)
	}
	if !authorized {
		http.Error(w, "Open the address that \"ovnd ui\" printed: it has the key.", http.StatusForbidden)
		return
	}
	switch r.URL.Path {
	case "/key":
		writeJSON(w, s.key)
	case "/state":
		writeJSON(w, s.load(r.Context()))
	case "/reasons":
		writeJSON(w, s.reasons)
	default:
		http.NotFound(w, r)
	}
}

func (s *Server) valid(key string) bool {
	return subtle.ConstantTimeCompare([]byte(key), []byte(s.key)) == 1
}

// spend reports whether key is the key of BrowserURL, and invalidates it.
func (s *Server) spend(key string) bool {
	once := s.once.Load()
	return once != nil && subtle.ConstantTimeCompare([]byte(key), []byte(*once)) == 1 && s.once.CompareAndSwap(once, nil)
}

// loopback reports whether a Host header names this machine.
func loopback(hostPort string) bool {
	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		host = hostPort
	}
	ip := net.ParseIP(strings.Trim(host, "[]"))
	return host == "localhost" || ip.IsLoopback()
}

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // likewise
}
