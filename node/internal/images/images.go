package images

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/node/internal/dockersocket"
)

// resolveTimeout limits how long a registry may take to resolve a name.
const resolveTimeout = 15 * time.Second

// Images holds the images and volumes of a node, and the files that its containers wrote.
// It implements apiserver.ImageBackend.
type Images struct {
	*image.Store
	log     *slog.Logger
	dir     string // has a directory for each container's files
	Volumes Volumes
	ids     *container.IDs // nil: the user has no subordinate IDs
	// Socket has the API's socket that tasks may mount.
	Socket *dockersocket.Dir
	// programsFirst prefers a program of this node to an image of a registry.
	programsFirst bool

	kindOnce sync.Once // logs once why containers have restrictions

	mu      sync.Mutex
	held    map[string]heldImage // by container ID
	sharing interface {
		peers() []image.Peer // the other nodes of the swarm
	}
}

// A heldImage is an image that a container uses, so that it cannot be removed.
type heldImage struct {
	*image.Image
	release func()
}

// Of returns a container's image, or nil if the container runs a program of the node.
func (im *Images) Of(containerID string) *image.Image {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.held[containerID].Image
}

func (im *Images) peers() []image.Peer {
	im.mu.Lock()
	sharing := im.sharing
	im.mu.Unlock()
	if sharing == nil {
		return nil
	}
	return sharing.peers()
}

// RunsImage reports whether a task runs from a container image. Images are pinned by a
// digest when the service is created; all other names are programs of the node.
func RunsImage(task *model.Task) bool {
	n, err := image.ParseName(task.Image)
	return err == nil && n.Digest != ""
}

// Pull implements apiserver.ImageBackend. If the registry does not have the image or cannot be
// reached, Pull takes that of a manager, and says so. An image with a digest can come from
// any node.
func (im *Images) Pull(ctx context.Context, ref string, o image.PullOptions) (*image.Image, error) {
	img, err := im.Store.Pull(ctx, ref, o)
	if err == nil || ctx.Err() != nil {
		return img, err
	}
	n, parseErr := image.ParseName(ref)
	peers := im.peers()
	if parseErr != nil || len(peers) == 0 {
		return nil, err
	}
	if n.Digest != "" {
		return im.pullShared(ctx, ref, peers, o, err)
	}
	known := image.AskPeers(ctx, n.String(), peers)
	i := slices.IndexFunc(known, func(k image.Known) bool { return isManager(&k) })
	if i < 0 {
		return nil, err
	}
	pinned, manager := image.Familiar(n.String())+"@"+known[i].Digest, nodeOf(&known[i])
	if !errors.Is(err, image.ErrUnavailable) {
		return nil, fmt.Errorf("%w. Manager %s has an image of that name: %s", err, manager, pinned)
	}
	if o.Progress != nil {
		o.Progress(image.Progress{Status: fmt.Sprintf("%s is %s: taking the image of manager %s", image.Familiar(n.String()), image.ErrUnavailable, manager)})
	}
	if _, err := im.pullShared(ctx, pinned, peers, o, err); err != nil {
		return nil, err
	}
	if err := im.Tag(pinned, n.String()); err != nil {
		return nil, err
	}
	return im.Get(n.String())
}

// pullShared pulls an image by its digest from another node, after the registry has
// returned an error.
func (im *Images) pullShared(ctx context.Context, pinned string, peers []image.Peer, o image.PullOptions, registryErr error) (*image.Image, error) {
	img, err := im.PullFromPeers(ctx, pinned, peers, o)
	if err != nil {
		return nil, errors.Join(registryErr, err)
	}
	return img, nil
}

// Fetch returns a task's image. If the node lacks it, Fetch pulls it from another node or
// from its registry.
func (im *Images) Fetch(ctx context.Context, task *model.Task) (*image.Image, error) {
	img, err := im.Get(task.Image)
	if !errors.Is(err, image.ErrNotFound) {
		return img, err
	}
	im.log.Info("pulling image", "image", task.Image, "task", task.Name)
	auth, err := apiserver.RegistryAuth(task.RegistryAuth)
	if err != nil {
		return nil, err
	}
	report := func(text string) { cluster.ReportActivity(ctx, text) }
	defer report("")
	report("looking for the image")
	img, err = im.PullPinned(ctx, task.Image, im.peers(), image.PullOptions{Auth: auth, Summary: report})
	if err != nil {
		name, _, _ := strings.Cut(task.Image, "@")
		return nil, fmt.Errorf("No such image: %s: %w. To get it, run \"ovnd image pull %s\" or \"ovnd image load\" on any node", name, err, name) //nolint:staticcheck // Docker's words
	}
	return img, nil
}

// OpenRoot unpacks an image, and returns the file system of the container id that runs a
// task from it. The container uses the image until RemoveFiles, also after an error.
func (im *Images) OpenRoot(ctx context.Context, id string, img *image.Image, task *model.Task) (*sandbox.Container, error) {
	cluster.ReportActivity(ctx, image.Unpacking)
	layers, release, err := im.Unpack(ctx, img)
	cluster.ReportActivity(ctx, "")
	if err != nil {
		return nil, err
	}
	im.hold(id, heldImage{img, release})
	if err := im.Check(ctx, img); err != nil {
		name, _, _ := strings.Cut(task.Image, "@")
		return nil, fmt.Errorf("image %s: %w", name, err)
	}
	wanted, err := withImageVolumes(task, img)
	if err != nil {
		return nil, err
	}
	mounts, err := im.mounts(im.ownVolumes(id), wanted)
	if err != nil {
		return nil, err
	}
	c := &sandbox.Container{Root: container.Root{Layers: layers, Dir: im.FilesDir(id), ReadOnly: task.ReadOnly, WorkDir: task.Dir, Mounts: mounts}}
	im.Adapt(c)
	return c, nil
}

// FilesDir returns the directory with the files that a container wrote.
func (im *Images) FilesDir(id string) string { return filepath.Join(im.dir, id) }

// Use keeps the image of a container in the store until RemoveFiles.
func (im *Images) Use(id string, img *image.Image) { im.hold(id, heldImage{img, im.Hold(img)}) }

// Restore keeps the image of a container that survived an earlier run of the node.
func (im *Images) Restore(id string, task *model.Task) {
	if !RunsImage(task) {
		return
	}
	img, err := im.Get(task.Image)
	if err != nil {
		im.log.Warn("the image of a running container is gone from the store", "container", id, "error", err)
		return
	}
	im.Use(id, img)
}

func (im *Images) hold(id string, held heldImage) {
	im.mu.Lock()
	before, had := im.held[id]
	im.held[id] = held
	im.mu.Unlock()
	if had {
		before.release() // of an earlier run of a container
	}
}

// RemoveFiles deletes the files that a container wrote, and releases its image.
func (im *Images) RemoveFiles(id string) {
	im.mu.Lock()
	held, ok := im.held[id]
	delete(im.held, id)
	im.mu.Unlock()
	if ok { // else it runs a program, or its image is gone
		held.release()
	}
	if err := im.RemoveTree(im.FilesDir(id)); err != nil && !errors.Is(err, os.ErrNotExist) {
		im.log.Warn("cannot remove the files of a container", "container", id, "error", err)
	}
}
