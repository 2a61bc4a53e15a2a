package node

import (
	"maps"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/build/server"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/proc/nschild"
)

// newBuilds returns the server of the node's builds.
func (n *Node) newBuilds() *server.Server {
	return server.New(build.New(build.Config{
		Dir: statedir.Builds.In(n.dirs.ImageDir), Store: n.images.Store, Pull: n.images.Pull, Log: n.log,
		Users:  func() nschild.Users { return n.images.FileWorker().Users },
		Steps:  buildSteps{Runner: n.tasks, Images: n.images, NeedSwarm: n.containers.NeedSwarm},
		Tagged: n.publishTag, NoContainers: n.tun.NoContainers,
	}))
}

func (n *Node) publishTag(img *image.Image, name string) {
	attributes := make(map[string]string)
	maps.Copy(attributes, img.Config.Config.Labels)
	attributes["name"] = image.Familiar(name)
	n.events.Publish(events.Message{Type: events.ImageEventType, Action: events.ActionTag, Actor: events.Actor{ID: img.ID, Attributes: attributes}})
}
