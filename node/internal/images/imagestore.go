package images

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/dockersocket"
)

// imagesEnv sets how images are unpacked, for tests: see image.ParseKind.
const imagesEnv = "OVND_IMAGE_KIND"

// Open opens the node's images and volumes.
func Open(cfg *config.Config, f *config.Folders) (*Images, error) {
	first, err := programsFirst(cfg)
	if err != nil {
		return nil, err
	}
	store, err := openStore(cfg, f)
	if err != nil {
		return nil, err
	}
	im := &Images{
		Store: store, programsFirst: first, log: cfg.Log, dir: statedir.Containers.In(f.ImageDir),
		held: make(map[string]heldImage),
	}
	im.Socket = dockersocket.New(f.APISocket, im.usedIDs, cfg.Log)
	if im.ids, err = container.FindIDs(); err == nil {
		store.SetUsers(im.ids)
	} else {
		im.log.Debug("containers have one user ID", "error", err)
	}
	im.Volumes = Volumes{dir: statedir.Volumes.In(f.RunDir), sharedDir: filepath.Join(f.RuntimeDir, "tmpfs"), removeTree: store.RemoveTree}
	im.Volumes.use = openUseRecord(statedir.VolumeUse.In(f.RunDir), im.Volumes.Has)
	if err := errors.Join(store.RemoveLeftovers(), im.Volumes.removeLeftovers()); err != nil {
		im.log.Warn("cannot remove the leftovers of an interrupted operation: they only take disk space", "error", err)
	}
	if name := os.Getenv(imagesEnv); name != "" {
		kind, err := image.ParseKind(name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", imagesEnv, err)
		}
		store.SetKind(kind)
	}
	if cfg.Test.Active() {
		// The first call starts a process. It ends while the swarm starts, and so does not delay the first task.
		go func() { _, _ = store.Kind() }()
	}
	if im.ids != nil {
		// That starts processes too, which would delay the API. Its start reports an error.
		go func() { _, _ = im.Socket.Prepare() }()
	}
	return im, nil
}

// CheckOpen returns the error with which Open would refuse its options or the stored images. It changes nothing.
func CheckOpen(cfg *config.Config, f *config.Folders) error {
	if _, err := programsFirst(cfg); err != nil || cfg.Ephemeral || cfg.Test.Active() { // these have no store from the last run
		return err
	}
	return image.CheckOpen(statedir.Images.In(f.ImageDir))
}

func programsFirst(cfg *config.Config) (bool, error) {
	first := cfg.Images == config.ProgramsFirst
	if !first && cfg.Images != "" && cfg.Images != config.ImagesFirst {
		return false, fmt.Errorf("--images: %q is neither %q nor %q", cfg.Images, config.ImagesFirst, config.ProgramsFirst)
	}
	return first, nil
}

func openStore(cfg *config.Config, f *config.Folders) (*image.Store, error) {
	if cfg.Test.Active() && cfg.ImageDir != "" { // each run has that directory beside the unpacked layers of all runs
		return image.OpenCache(cfg.Test.ImageCache, statedir.Images.In(filepath.Dir(cfg.ImageDir)), cfg.Registries)
	}
	if cfg.Test.Active() {
		return image.OpenShared(cfg.Test.ImageCache, cfg.Registries)
	}
	return image.Open(statedir.Images.In(f.ImageDir), cfg.Registries)
}

// Adapt adapts a container to the way in which the store has unpacked its layers.
func (im *Images) Adapt(c *sandbox.Container) {
	kind, err := im.Kind()
	im.kindOnce.Do(func() {
		if err != nil {
			im.log.Warn("containers start slowly or have one user ID", "layers", kind, "error", err)
		}
	})
	c.Root.NoSync = atomicfile.IsTemporary(im.dir)
	switch kind {
	case image.ManyUsers:
		c.IDs = im.ids
	case image.Copied:
		c.Root.Copy = true
	}
}

// FileWorker returns a worker that may read and write the files of all users of a
// container.
func (im *Images) FileWorker() containerfs.Child {
	if ids := im.usedIDs(); ids != nil {
		return containerfs.Child{Users: ids}
	}
	return containerfs.Child{}
}

// usedIDs returns the subordinate IDs that containers get, or nil.
func (im *Images) usedIDs() *container.IDs {
	if im.ids == nil {
		return nil
	}
	if kind, _ := im.Kind(); kind != image.ManyUsers {
		return nil
	}
	return im.ids
}
