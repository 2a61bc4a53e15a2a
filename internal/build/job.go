package build

import (
	"context"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	control "github.com/moby/buildkit/api/services/control"
	"github.com/moby/buildkit/session"
	"github.com/opencontainers/go-digest"

	"github.com/ovnd/ovnd/internal/build/worker"
	"github.com/ovnd/ovnd/internal/image"
)

// A Client is the program that has asked for a build.
type Client struct {
	// Session returns one of its sessions, by which it sends contexts and secrets; for an empty ID its first one. It is nil
	// if the client sends its context as an archive.
	Session func(ctx context.Context, id string) (session.Caller, error)
	// Auth returns its credentials for a registry, or nil. It may be nil.
	Auth func(ctx context.Context, registry string) *authn.AuthConfig
	// HostNetwork lets RUN --network=host use the network of the machine.
	HostNetwork bool
	// Report gets the progress, from several goroutines.
	Report func(*control.StatusResponse)
}

// A Job is one build.
type Job struct {
	builder *Builder
	client  Client
	store   image.Build
	dir     string
	began   time.Time
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running sync.WaitGroup // the goroutines of results

	added, replaced atomic.Bool // entries of the cache
	emptied         sync.Map    // for each key of a cache mount, the func() error that empties it once

	mu          sync.Mutex
	network     Network
	onHost      bool                      // the command line has --network host
	anyPlatform bool                      // it has no --platform
	archive     string                    // the directory with the context of UnpackContext
	results     map[digest.Digest]*result // by operation
	images      map[string]*image.Image   // that the frontend has resolved, by manifest
	idle        []*worker.Worker
}

func newJob(ctx context.Context, b *Builder, c Client, dir string) *Job {
	j := &Job{
		builder: b, client: c, store: b.cfg.Store.BeginBuild(), dir: dir, began: time.Now(),
		results: make(map[digest.Digest]*result), images: make(map[string]*image.Image),
	}
	j.ctx, j.cancel = context.WithCancelCause(ctx)
	return j
}

// Close ends the job's steps, and removes its files.
func (j *Job) Close() {
	j.mu.Lock()
	j.cancel(context.Canceled) // under the lock, so that no operation starts after Wait
	j.mu.Unlock()
	j.running.Wait()
	j.mu.Lock()
	idle := j.idle
	j.mu.Unlock()
	for _, w := range idle {
		w.Close()
	}
	j.store.End()
	cfg := j.builder.cfg
	if err := cfg.Store.RemoveTree(j.dir); err != nil {
		cfg.Log.Warn("cannot remove the files of a build: they take disk space until the node's next start", "error", err)
	}
	if !j.added.Load() {
		return
	}
	if err := j.builder.trim(j.replaced.Load()); err != nil {
		cfg.Log.Warn("cannot remove old entries of the build cache", "error", err)
	}
}

// newDir returns a new directory that lasts as long as the job.
func (j *Job) newDir() (string, error) {
	dir, err := os.MkdirTemp(j.dir, "")
	if err != nil {
		return "", err
	}
	return dir, os.Chmod(dir, 0o755)
}

// work lets an idle worker execute a request, or a new one.
func (j *Job) work(req worker.Request, output io.Writer) error {
	req.Copy = j.copiesLayers()
	w, err := j.takeWorker()
	if err != nil {
		return err
	}
	if err := w.Do(req, output); err != nil {
		w.Close()
		return err
	}
	j.putWorker(w)
	return nil
}

// copiesLayers reports whether the node has no overlay mounts.
func (j *Job) copiesLayers() bool {
	kind, _ := j.builder.cfg.Store.Kind() // doctor shows why
	return kind == image.Copied
}

func (j *Job) takeWorker() (w *worker.Worker, err error) {
	j.mu.Lock()
	if last := len(j.idle) - 1; last >= 0 {
		w, j.idle = j.idle[last], j.idle[:last]
	}
	j.mu.Unlock()
	if w != nil {
		return w, nil
	}
	return worker.Start(j.ctx, j.dir, j.builder.cfg.Users())
}

func (j *Job) putWorker(w *worker.Worker) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.idle = append(j.idle, w)
}
