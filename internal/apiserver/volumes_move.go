package apiserver

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"sync"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// restorePath takes a body of any size.
const restorePath = "/ovnd/volumes/restore"

// A MoveBackend brings volumes to the nodes of a swarm, on a manager. Several goroutines may call tell.
type MoveBackend interface {
	MoveVolume(ctx context.Context, req types.VolumeMove, tell func(types.VolumeEvent)) error
	// RestoreVolume calls tell only after it has read the archive.
	RestoreVolume(ctx context.Context, req types.VolumeRestore, archive io.Reader, tell func(types.VolumeEvent)) error
	HeldTasks(ctx context.Context, node string) (types.HeldTasks, error)
}

// MoveRoutes serves the moves and restores of volumes. They end with streams.
func MoveRoutes(streams context.Context, backend MoveBackend) []router.Route {
	s := moveServer{streams, backend}
	return []router.Route{
		router.NewPostRoute("/ovnd/volumes/move", s.move),
		router.NewPostRoute(restorePath, s.restore),
		router.NewGetRoute("/ovnd/volumes/held", s.held),
	}
}

type moveServer struct {
	streams context.Context
	backend MoveBackend
}

func (s moveServer) move(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req types.VolumeMove
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	return s.stream(ctx, w, func(ctx context.Context, tell func(types.VolumeEvent)) error {
		return s.backend.MoveVolume(ctx, req, tell)
	})
}

func (s moveServer) restore(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	q := r.URL.Query()
	req := types.VolumeRestore{
		Volume: q.Get("volume"), Node: q.Get("node"), Origin: q.Get("origin"), Replace: isTrue(q.Get("replace")), DryRun: isTrue(q.Get("dryrun")),
	}
	return s.stream(ctx, w, func(ctx context.Context, tell func(types.VolumeEvent)) error {
		return s.backend.RestoreVolume(ctx, req, r.Body, tell)
	})
}

func (s moveServer) held(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	held, err := s.backend.HeldTasks(ctx, r.URL.Query().Get("node"))
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, held)
}

// stream sends the events of a job. An error before the first event is an ordinary answer, with its status.
func (s moveServer) stream(ctx context.Context, w http.ResponseWriter, job func(context.Context, func(types.VolumeEvent)) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.streams, cancel)()
	var mu sync.Mutex
	var out *json.Encoder
	tell := func(ev types.VolumeEvent) {
		mu.Lock()
		defer mu.Unlock()
		if out == nil {
			w.Header().Set("Content-Type", "application/x-ndjson")
			out = json.NewEncoder(flushing{w, http.NewResponseController(w)})
		}
		_ = out.Encode(ev) // ctx ends if the client has gone
	}
	switch err := job(ctx, tell); {
	case err == nil:
		tell(types.VolumeEvent{Done: true})
	case out == nil:
		return err
	case ctx.Err() == nil:
		tell(types.VolumeEvent{Error: err.Error()})
	}
	return nil
}
