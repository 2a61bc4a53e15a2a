package containers

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// maxContainers limits the number of containers that clients create.
const maxContainers = 4096

// Config has the parts of a node that containers need.
type Config struct {
	Dir     string // for the records
	Runner  *workload.Runner
	Overlay *overlay.Overlay
	Images  *images.Images
	Cgroup  *cgroup.Group
	Events  *model.EventLog
	// NewSwarm starts a swarm on this node, and returns when tasks can run.
	NewSwarm func() error
	Log      *slog.Logger
}

// A Store holds the containers that clients of Docker's API create. It implements
// apiserver.StoredContainers, and apiserver.ContainerBackend for all containers and tasks of the node.
//
// Lock order: Container.op, Store.emptying, Store.mu, Container.mu, then the locks of package workload.
type Store struct {
	cfg      Config
	log      *slog.Logger
	tasks    workload.Backend
	stopping atomic.Bool   // the node is stopping: no container may start
	resumed  chan struct{} // closed when the containers of earlier runs are in their right states; nil without any

	joining sync.Mutex // held while NewSwarm runs

	emptying sync.Mutex // held while a shared tmpfs volume is emptied

	mu     sync.Mutex
	byID   map[string]*Container
	byName map[string]*Container
}

var (
	_ apiserver.StoredContainers = (*Store)(nil)
	_ apiserver.ContainerBackend = (*Store)(nil)
)

// Open loads the containers of earlier runs of the node.
func Open(cfg Config) (*Store, error) {
	s := &Store{cfg: cfg, log: cfg.Log, tasks: cfg.Runner.Backend(), byID: make(map[string]*Container), byName: make(map[string]*Container)}
	if err := atomicfile.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	entries, err := os.ReadDir(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	if err := cfg.Runner.RemoveOrphans(s.hasRecord); err != nil {
		s.log.Warn("cannot remove the files of removed containers: they only take disk space", "error", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range entries {
		id, ok := strings.CutSuffix(e.Name(), jsonfile.Suffix)
		if !ok {
			continue
		}
		var rec record
		if err := jsonfile.Load(s.recordFile(id), &rec); err != nil || rec.ID != id || rec.Config == nil || rec.HostConfig == nil {
			s.log.Warn("ignoring the unreadable record of a container", "file", e.Name(), "error", err)
			continue
		}
		s.addLocked(rec)
		if img, err := cfg.Images.ByManifest(rec.Manifest); err == nil {
			cfg.Images.Use(id, img)
		} else {
			s.log.Warn("the image of a container is gone from the store", "container", rec.Name, "error", err)
		}
	}
	if len(s.byID) > 0 {
		s.resumed = make(chan struct{})
	}
	return s, nil
}

func (s *Store) recordFile(id string) string { return filepath.Join(s.cfg.Dir, id+jsonfile.Suffix) }

// hasRecord reports whether a container has a record, readable or not.
func (s *Store) hasRecord(id string) bool {
	_, err := os.Lstat(s.recordFile(id))
	return !errors.Is(err, fs.ErrNotExist)
}

func (s *Store) addLocked(rec record) *Container {
	c := &Container{store: s, id: rec.ID, console: newConsole(rec.Config), removed: make(chan struct{}), rec: rec, run: newRun()}
	c.releasePorts = s.reservePorts(&rec)
	s.byID[rec.ID], s.byName[rec.Name] = c, c
	return c
}

// get returns the container with this ID, or nil.
func (s *Store) get(id string) *Container {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id]
}

// find is like get, with an error for clients.
func (s *Store) find(id string) (*Container, error) {
	if c := s.get(id); c != nil {
		return c, nil
	}
	return nil, cerrdefs.ErrNotFound.WithMessage("No such container: " + id)
}

// named returns the container with this name, ID or ID prefix, or nil.
func (s *Store) named(term string) *Container {
	term = strings.TrimPrefix(term, "/")
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := cmp.Or(s.byID[term], s.byName[term]); c != nil || term == "" {
		return c
	}
	for id, c := range s.byID {
		if strings.HasPrefix(id, term) {
			return c
		}
	}
	return nil
}

// all returns the containers in the order of their IDs.
func (s *Store) all() []*Container {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.byID), func(a, b *Container) int { return strings.Compare(a.id, b.id) })
}
