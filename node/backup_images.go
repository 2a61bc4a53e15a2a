package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// registryTimeout limits how long a backup waits for all registries together.
	registryTimeout = 3 * time.Second
	// parallelLookups limits its concurrent requests to them.
	parallelLookups = 16
)

// unpublishedImages returns the services' images that no registry confirms in time, by names that "image save" takes.
// Only the registry can tell: a pulled image may have been deleted there, and a built one pushed from another machine.
func (n *Node) unpublishedImages(ctx context.Context, services []cluster.BackupService) []string {
	auth := make(map[string]string) // by image
	for _, s := range services {
		if name, err := image.ParseName(s.Image); err == nil && name.Digest != "" { // others are programs
			auth[s.Image] = cmp.Or(auth[s.Image], s.RegistryAuth)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	var lookups errgroup.Group
	lookups.SetLimit(parallelLookups)
	names := slices.Collect(maps.Keys(auth))
	for i, pinned := range names {
		lookups.Go(func() error {
			credentials, _ := apiserver.RegistryAuth(auth[pinned]) // else those of the node's user
			names[i] = ""
			if _, err := n.images.ResolveSoon(ctx, pinned, image.PullOptions{Auth: credentials}); err != nil {
				names[i] = n.nameForSave(pinned)
			}
			return nil
		})
	}
	_ = lookups.Wait() // none fails
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}

// nameForSave leaves the digest out if the tag still means that image on this node.
func (n *Node) nameForSave(pinned string) string {
	tagged, digest, _ := strings.Cut(pinned, "@")
	if img, err := n.images.Get(tagged); err == nil && img.Digest() == digest {
		return tagged
	}
	return printable.Text(pinned)
}

// imagesWarning returns the text that a backup and its restore print about such images, if there are any. limit is the
// room for their names, in bytes.
func imagesWarning(names []string, limit int) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf(`the backup lacks images that no registry has, or whose registry did not answer. Save them on a node that has them: "ovnd image save -o images.tar %s". A restored swarm needs "ovnd image load -i images.tar"`,
		joinFirst(names, " ", limit))}
}
