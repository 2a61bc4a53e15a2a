package containers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/node/internal/images"
)

// ownFiles are those that every container gets, rather than writes.
var ownFiles = []string{
	"/.dockerenv", "/.ovnd", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/etc/apt/apt.conf.d/90one-user", "/dev", "/proc", "/sys",
}

// overlay returns the overlay's directories for a container that runs from an image.
func (s *Store) overlay(id string) (o *containerfs.Overlay, img *image.Image, release func(), err error) {
	if c := s.get(id); c != nil {
		img, err = s.cfg.Images.ByManifest(c.record().Manifest)
	} else {
		img = s.cfg.Images.Of(id)
	}
	if err == nil && img == nil {
		err = cerrdefs.ErrNotImplemented.WithMessage("this container runs a program of the machine: it has no file system of its own")
	}
	if err != nil {
		return nil, nil, nil, err
	}
	kind, _ := s.cfg.Images.Kind()
	if kind == image.Copied {
		return nil, nil, nil, cerrdefs.ErrNotImplemented.WithMessage("this machine allows no overlay mounts, so ovnd cannot tell which files a container changed: see 'ovnd doctor'")
	}
	dirs, release, err := s.cfg.Images.Unpack(context.Background(), img)
	if err != nil {
		return nil, nil, nil, err
	}
	upper := filepath.Join(s.cfg.Images.FilesDir(id), "upper")
	if err := inode.MkdirAll(upper); err != nil { // it has not run yet
		release()
		return nil, nil, nil, err
	}
	o = &containerfs.Overlay{Upper: upper, Layers: dirs, Own: ownFiles}
	if kind == image.OneUser {
		if o.Owners, err = s.ownersOf(id, append([]string{upper}, dirs...)); err != nil {
			release()
			return nil, nil, nil, err
		}
	}
	return o, img, release, nil
}

// ownersOf returns the owners of a container's new files, with one user ID. stack has its files.
func (s *Store) ownersOf(id string, stack []string) (*owners.Table, error) {
	file, err := os.Open(filepath.Join(s.cfg.Images.FilesDir(id), owners.InodesFile))
	if errors.Is(err, fs.ErrNotExist) { // its creators were not recorded
		return &owners.Table{User: s.userOf(id, stack)}, nil
	}
	if err != nil {
		return nil, err
	}
	defer file.Close()
	inodes, err := owners.ReadInodes(file)
	return &owners.Table{Exact: true, Inodes: inodes}, err
}

// userOf returns the user as whom a container runs. stack has its files.
func (s *Store) userOf(id string, stack []string) owners.Owner {
	var name string
	if c := s.get(id); c != nil {
		name = c.record().Config.User
	} else if t := s.cfg.Runner.Task(id); t != nil {
		name = t.User()
	}
	owner, _ := layers.LookupUser(stack, name) // a container with an unknown user has not run
	return owner
}

// ChangedFiles implements apiserver.StoredContainers.
func (s *Store) ChangedFiles(id string) ([]container.FilesystemChange, error) {
	o, _, release, err := s.overlay(id)
	if err != nil {
		return nil, err
	}
	defer release()
	changes, err := s.cfg.Images.FileWorker().Changes(context.Background(), o)
	list := make([]container.FilesystemChange, len(changes))
	for i, ch := range changes {
		list[i] = container.FilesystemChange{Path: ch.Path, Kind: container.ChangeType(ch.Kind)}
	}
	return list, err
}

// CommitContainer implements apiserver.StoredContainers. The new image has the layers of the
// old one, and a layer with the container's changes.
func (s *Store) CommitContainer(ctx context.Context, id string, req apiserver.CommitContainer) (string, error) {
	o, img, release, err := s.overlay(id)
	if err != nil {
		return "", err
	}
	defer release()
	name := ""
	if req.Repository != "" {
		n, err := image.ParseName(strings.TrimSuffix(req.Repository+":"+req.Tag, ":"))
		if err != nil {
			return "", cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
		}
		name = n.String()
	}
	if t, _ := s.running(id); t != nil && req.Pause {
		resume, err := t.PauseBriefly()
		if err != nil {
			return "", err
		}
		defer resume()
	}
	config, err := s.committedConfig(id, img, req)
	if err != nil {
		return "", err
	}
	layer, written := io.Pipe()
	defer layer.Close() //nolint:errcheck // never fails
	go func() { written.CloseWithError(s.cfg.Images.FileWorker().WriteLayer(ctx, o, written)) }()
	made, err := s.cfg.Images.AddLayer(ctx, img, config, layer, name)
	if err != nil {
		return "", fmt.Errorf("commit: %w", err)
	}
	return made.ID, nil
}

// committedConfig returns the configuration of an image that is created from a
// container.
func (s *Store) committedConfig(id string, img *image.Image, req apiserver.CommitContainer) (*v1.ConfigFile, error) {
	config := img.Config.DeepCopy()
	now := time.Now().UTC()
	config.Created, config.Author, config.Container = v1.Time{Time: now}, req.Author, id
	config.OS, config.Architecture = "linux", runtime.GOARCH
	if c := s.get(id); c != nil {
		own := *c.record().Config
		own.Hostname, own.Image = "", ""
		if err := convertJSON(&own, &config.Config); err != nil {
			return nil, err
		}
	}
	if req.Config != nil {
		given := v1.Config{}
		if err := convertJSON(req.Config, &given); err != nil {
			return nil, err
		}
		mergeCommit(&config.Config, &given)
	}
	if err := images.ApplyInstructions(&config.Config, req.Changes); err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	config.History = append(config.History, v1.History{Author: req.Author, Created: v1.Time{Time: now}, Comment: req.Comment, CreatedBy: strings.Join(config.Config.Cmd, " ")})
	return config, nil
}

// convertJSON copies a configuration between the types of Docker's API and of OCI
// images.
func convertJSON(from, to any) error {
	b, err := json.Marshal(from)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, to)
}

// mergeCommit sets the options of a commit request in c.
func mergeCommit(c, given *v1.Config) {
	if len(given.Cmd) > 0 {
		c.Cmd = given.Cmd
	}
	if len(given.Entrypoint) > 0 {
		c.Entrypoint = given.Entrypoint
	}
	if given.User != "" {
		c.User = given.User
	}
	if given.WorkingDir != "" {
		c.WorkingDir = given.WorkingDir
	}
	for name, value := range given.Labels {
		if c.Labels == nil {
			c.Labels = map[string]string{}
		}
		c.Labels[name] = value
	}
	for _, kv := range given.Env {
		c.Env = images.SetVariable(c.Env, kv)
	}
}
