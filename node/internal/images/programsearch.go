package images

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// programsPath, followed by a name, tells another node whether this one has that program. The
// answer for a missing program is 410 Gone, because 404 means that a route is missing.
const programsPath = "/programs/"

// programTimeout limits the question to the other nodes, and parallelQuestions the number of
// nodes that are asked at a time.
const (
	programTimeout    = time.Second
	parallelQuestions = 16
)

// handler serves the node's images and its answers about programs to other nodes.
func (im *Images) handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", im.Handler())
	mux.HandleFunc("GET "+programsPath+"{name}", func(w http.ResponseWriter, r *http.Request) {
		if name := r.PathValue("name"); strings.Contains(name, "/") || !OnPath(name) {
			w.WriteHeader(http.StatusGone)
		}
	})
	return mux
}

// countLacking returns the number of other nodes that say that they have no program of this
// name.
func (im *Images) countLacking(ctx context.Context, name string) int {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	var lacking atomic.Int32
	var asking errgroup.Group
	asking.SetLimit(parallelQuestions)
	for _, p := range im.peers() {
		asking.Go(func() error {
			req, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+p.Host+programsPath+url.PathEscape(name), nil)
			if err != nil {
				return err
			}
			resp, err := p.Transport.RoundTrip(req)
			if err != nil {
				return err
			}
			if resp.StatusCode == http.StatusGone {
				lacking.Add(1)
			}
			return resp.Body.Close()
		})
	}
	_ = asking.Wait() // a node that does not answer may have the program
	return int(lacking.Load())
}
