package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/internal/jsonfile"
	"github.com/ovnd/ovnd/node/internal/randomid"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/options"
	"github.com/ovnd/ovnd/sandbox/cgroup"
)

// maxStoredContainers limits the number of containers that clients create.
const maxStoredContainers = 4096

// storedContainers are the containers that clients of Docker's API create. Each has a
// record in the state folder. While a container runs, it has a sandbox with the same
// ID, which runs like the sandbox of a task. storedContainers implements
// api.StoredContainers.
//
// Lock order: the mutex of sandboxes before the one of storedContainers.
type storedContainers struct {
	log       *slog.Logger
	dir       string
	sandboxes *sandboxes
	tasks     *taskRunner
	images    *images.Images
	networks  *overlay.LocalNetworks
	newSwarm  func() error // starts a swarm on this node
	joining   sync.Mutex   // held while newSwarm runs

	mu       sync.Mutex
	byID     map[string]*storedContainer
	stopping bool // the node is stopping: no container may start
}

var _ api.StoredContainers = (*storedContainers)(nil)

// A storedRecord is the part of a container that is saved in the state folder.
type storedRecord struct {
	ID, Name   string
	Created    time.Time
	Image      string // as the client named it
	ImageID    string
	Manifest   string // digest of the image in the store, even if it has no name
	Config     *container.Config
	HostConfig *container.HostConfig
	Networks   map[string]*network.EndpointSettings // as requested, by name
	Mounts     []storedMount
	Ports      []api.ContainerPort // published while it runs

	RestartCount          int
	StartedAt, FinishedAt time.Time
	Exit                  api.ExitStatus
	Stopped               bool // by a user: do not restart it
	Up                    bool // it was running when the record was saved
}

// A storedMount is a mount in the form for API clients and in the form for tasks.
type storedMount struct {
	container.MountPoint
	Task      cluster.TaskMount
	Anonymous bool // a volume without a name: it may be removed with the container
}

// A storedContainer is a container's record with its state in this process.
type storedContainer struct {
	storedRecord
	console *console
	op      sync.Mutex // one start, removal or change of networks at a time

	// The mutex of storedContainers guards these.
	st       *sandboxState // nil: it does not run
	paused   bool
	removing bool
	starting chan struct{} // closed when the current start has ended; nil: no start
	retry    *time.Timer   // restarts it; nil: no restart is planned
	again    bool          // it is restarting, or a restart is planned
	delay    time.Duration // before the last restart
	restarts int           // by users, in progress
	exited   *storedExit   // of the current or next run
	removed  chan struct{} // closed when the record is removed
}

// A storedExit is the result of one run.
type storedExit struct {
	done   chan struct{}
	status api.ExitStatus // valid once done is closed
}

func newExit() *storedExit { return &storedExit{done: make(chan struct{})} }

func newStored(rec storedRecord) *storedContainer {
	return &storedContainer{storedRecord: rec, exited: newExit(), removed: make(chan struct{}), console: newConsole(rec.Config)}
}

// openStored loads the containers of earlier runs of the node.
func openStored(log *slog.Logger, dir string, s *sandboxes, t *taskRunner, im *images.Images, l *overlay.LocalNetworks) (*storedContainers, error) {
	c := &storedContainers{log: log, dir: dir, sandboxes: s, tasks: t, images: im, networks: l, byID: make(map[string]*storedContainer)}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("state folder: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("state folder: %w", err)
	}
	for _, e := range entries {
		id, ok := strings.CutSuffix(e.Name(), jsonfile.Suffix)
		if !ok {
			continue
		}
		var rec storedRecord
		if err := jsonfile.Load(filepath.Join(dir, e.Name()), &rec); err != nil || rec.ID != id || rec.Config == nil || rec.HostConfig == nil {
			log.Warn("ignoring the unreadable record of a container", "file", e.Name(), "error", err)
			continue
		}
		c.byID[id] = newStored(rec)
		if img, err := im.ByManifest(rec.Manifest); err == nil {
			im.Use(id, img)
		} else {
			log.Warn("the image of a container is gone from the store", "container", rec.Name, "error", err)
		}
	}
	return c, nil
}

func (c *storedContainers) recordFile(id string) string {
	return filepath.Join(c.dir, id+jsonfile.Suffix)
}

func (c *storedContainers) saveLocked(s *storedContainer) {
	if c.byID[s.ID] != s {
		return // removed meanwhile
	}
	if err := jsonfile.Save(c.recordFile(s.ID), &s.storedRecord); err != nil {
		c.log.Warn("cannot save the record of a container", "container", s.Name, "error", err)
	}
}

// get returns a stored container, or nil if there is none with this ID.
func (c *storedContainers) get(id string) *storedContainer {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byID[id]
}

func (c *storedContainers) find(id string) (*storedContainer, error) {
	if s := c.get(id); s != nil {
		return s, nil
	}
	return nil, cerrdefs.ErrNotFound.WithMessage("No such container: " + id)
}

var containerName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]+$`)

// checkName returns a container's name without Docker's leading slash, or an error if
// the name is invalid or in use.
func (c *storedContainers) checkName(name string) (string, error) {
	plain := strings.TrimPrefix(name, "/")
	if !containerName.MatchString(plain) || len(plain) > 255 {
		return "", cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("Invalid container name (%s), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed", name))
	}
	if owner := c.sandboxes.named(plain); owner != "" {
		return "", nameInUse(plain, owner)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return plain, c.checkFreeLocked(plain)
}

// checkFreeLocked returns an error if a stored container has this name.
func (c *storedContainers) checkFreeLocked(name string) error {
	for _, o := range c.byID {
		if o.Name == name {
			return nameInUse(name, o.ID)
		}
	}
	return nil
}

func nameInUse(name, owner string) error {
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("Conflict. The container name %q is already in use by container %q. You have to remove (or rename) that container to be able to reuse that name.", "/"+name, owner))
}

// named returns the ID of the sandbox with this name, or "".
func (s *sandboxes) named(name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, st := range s.byID {
		if st.Spec.Name == name && !st.exited() {
			return id
		}
	}
	return ""
}

// CreateContainer implements api.StoredContainers.
func (c *storedContainers) CreateContainer(ctx context.Context, req api.CreateContainer) (id string, warnings []string, err error) {
	img, err := c.images.Get(req.Config.Image)
	if err != nil {
		name := req.Config.Image
		if n, perr := image.ParseName(name); perr == nil && errors.Is(err, image.ErrNotFound) {
			name = image.Familiar(n.String())
		}
		return "", nil, cerrdefs.ErrNotFound.WithMessage("No such image: " + name)
	}
	id = randomid.New()
	rec := storedRecord{
		ID: id, Created: time.Now(), Image: req.Config.Image, ImageID: img.ID, Manifest: img.Manifest,
		Config: req.Config, HostConfig: req.HostConfig, Networks: req.Networks,
	}
	if err := mergeImageConfig(rec.Config, img); err != nil {
		return "", nil, err
	}
	c.nameNetworks(ctx, &rec)
	if warnings, err = c.complete(&rec); err != nil {
		return "", nil, err
	}
	name := req.Name
	if name == "" {
		name = c.chooseName()
	}
	if rec.Name, err = c.checkName(name); err != nil {
		return "", nil, err
	}
	if rec.Mounts, err = c.resolveMounts(&rec); err != nil { // makes volumes
		return "", nil, err
	}
	warnings = append(warnings, c.warnTmpfs(rec.Mounts)...)
	s := newStored(rec)
	c.images.Use(id, img)
	if err := c.register(s); err != nil {
		c.images.RemoveFiles(id)
		c.removeAnonymous(s)
		return "", nil, err
	}
	return id, warnings, nil
}

// register adds a new container to the table and saves its record.
func (c *storedContainers) register(s *storedContainer) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkFreeLocked(s.Name); err != nil { // created meanwhile
		return err
	}
	if len(c.byID) >= maxStoredContainers {
		return cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("this node already has %d containers: remove some with 'docker container prune'", maxStoredContainers))
	}
	if err := jsonfile.Save(c.recordFile(s.ID), &s.storedRecord); err != nil {
		return err
	}
	c.byID[s.ID] = s
	c.publish(s, events.ActionCreate, nil)
	return nil
}

// publish publishes an event of a stored container.
func (c *storedContainers) publish(s *storedContainer, action events.Action, attributes map[string]string) {
	d := api.Container{ID: s.ID, Name: s.Name, Image: s.Image, Labels: s.Config.Labels}
	c.sandboxes.events.Publish(api.ContainerEvent(d, action, attributes))
}

// RenameContainer implements api.StoredContainers.
func (c *storedContainers) RenameContainer(id, name string) error {
	s, err := c.find(id)
	if err != nil {
		return err
	}
	switch strings.TrimPrefix(strings.TrimSpace(name), "/") {
	case "":
		return cerrdefs.ErrInvalidArgument.WithMessage("Neither old nor new names may be empty")
	case s.Name:
		return cerrdefs.ErrInvalidArgument.WithMessage("Renaming a container with the same name as its current name")
	}
	plain, err := c.checkName(strings.TrimSpace(name))
	if err != nil {
		return err
	}
	c.mu.Lock()
	if err := c.checkFreeLocked(plain); err != nil { // taken meanwhile
		c.mu.Unlock()
		return err
	}
	old, st := s.Name, s.st
	s.Name = plain
	c.saveLocked(s)
	c.mu.Unlock()
	if st != nil {
		c.sandboxes.renameStored(st, plain)
	}
	c.publish(s, events.ActionRename, map[string]string{"oldName": "/" + old})
	return nil
}

// renameStored changes the name of a stored container's sandbox and endpoints.
func (s *sandboxes) renameStored(st *sandboxState, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st.Spec.Name, st.Task.Task.Name = name, name
	if s.member == nil || st.ended() {
		return
	}
	for _, in := range st.attachments() {
		if err := s.member.AddEndpoint(in.NetworkID, s.endpointLocked(st, in)); err != nil {
			s.log.Warn("cannot announce the new name of a container", "container", name, "network", in.NetworkName, "error", err)
		}
	}
	if err := s.files.save(&st.record); err != nil {
		s.log.Warn("cannot save the record of a sandbox", "sandbox", name, "error", err)
	}
}

// UpdateContainer implements api.StoredContainers. New limits apply from the container's
// next start, unless it has a cgroup already.
func (c *storedContainers) UpdateContainer(id string, req container.UpdateConfig) ([]string, error) {
	s, err := c.find(id)
	if err != nil {
		return nil, err
	}
	warnings, err := options.Container.Check(&container.HostConfig{Resources: req.Resources}, c.tasks.cgroup.Controllers())
	if err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	hc := *s.HostConfig
	if req.RestartPolicy.Name != "" {
		if hc.AutoRemove && !req.RestartPolicy.IsNone() {
			return nil, cerrdefs.ErrInvalidArgument.WithMessage("Restart policy cannot be updated because AutoRemove is enabled for the container")
		}
		hc.RestartPolicy = req.RestartPolicy
	}
	changed := updateResources(&hc.Resources, &req.Resources)
	if err := checkResources(&hc); err != nil {
		return nil, err
	}
	s.HostConfig = &hc
	c.saveLocked(s)
	if !changed || s.st == nil {
		return warnings, nil
	}
	if s.st.Task.Command.Cgroup == "" || req.CpusetCpus != "" {
		return append(warnings, "The new limits apply from the container's next start."), nil
	}
	_, err = c.tasks.cgroup.Create(id, cgroup.Limits(limitsOf(&hc.Resources)))
	return warnings, err
}

// RemoveLink implements api.StoredContainers.
func (c *storedContainers) RemoveLink(id, alias string) error {
	s, err := c.find(id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(s.HostConfig.Links, func(l string) bool { _, a := splitLink(l); return a == alias })
	if i < 0 {
		return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("container %s has no link %s", s.Name, alias))
	}
	s.HostConfig.Links = slices.Delete(slices.Clone(s.HostConfig.Links), i, i+1)
	c.saveLocked(s)
	return nil
}

func splitLink(link string) (name, alias string) {
	name, alias, ok := strings.Cut(link, ":")
	name = strings.TrimPrefix(name, "/")
	if !ok {
		return name, name
	}
	return name, alias[strings.LastIndexByte(alias, '/')+1:]
}
