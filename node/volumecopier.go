package node

import (
	"cmp"
	"context"
	"slices"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster/volumecopy"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/images"
)

// volumeCopier returns the copier of the swarm's volumes. It may be called before the node has its parts.
func (n *Node) volumeCopier() model.VolumeCopier {
	return volumecopy.Copier{
		Self:   func() string { return n.cluster.NodeID() },
		Grants: &n.grants,
		Run: func(ctx context.Context, nodeID string, step volumecopy.Step, report func(volumecopy.Report)) error {
			return apiserver.RunVolumeSteps(n.cluster, nodeDialer{n}, n.volumeAgent)(ctx, nodeID, step, report)
		},
		NodeName: func(nodeID string) string {
			node, _ := n.cluster.GetNode(nodeID) // the ID does too
			return cmp.Or(node.Description.Hostname, nodeID)
		},
	}
}

func (n *Node) newVolumeAgent() *volumecopy.Agent {
	return &volumecopy.Agent{Volumes: n.images.Volumes, Node: agentNode{nodeDialer{n}}, Grants: &n.grants, Log: n.log}
}

// agentNode implements volumecopy.Node.
type agentNode struct{ nodeDialer }

func (a agentNode) IsManager() bool { return a.node.cluster.KnowsManager(a.NodeID()) }

func (a agentNode) FileWorker() containerfs.Child { return a.node.images.FileWorker() }

func (a agentNode) RemoveTree(dir string) error { return a.node.images.RemoveTree(dir) }

func (a agentNode) VolumeUsers(name string, stopped bool) []string {
	users := a.node.tasks.MountedBy(name)
	if stopped && len(users) == 0 { // ended tasks of services never start again
		users = a.node.containers.VolumeUsers()[name]
		ofTasks := a.node.tasks.VolumeUsers()[name]
		users = slices.DeleteFunc(users, func(id string) bool { return slices.Contains(ofTasks, id) })
	}
	return users
}

func (a agentNode) VolumeChanged(name string, exists bool) {
	action := events.ActionDestroy
	if exists {
		action = events.ActionCreate
	}
	a.node.events.Publish(events.Message{
		Type: events.VolumeEventType, Action: action, Actor: events.Actor{ID: name, Attributes: map[string]string{"driver": "local"}},
	})
}

func (a agentNode) FetchImage(ctx context.Context, image, encodedAuth string) error {
	task := &model.Task{Image: image, RegistryAuth: encodedAuth}
	if !images.RunsImage(task) {
		return nil
	}
	img, err := a.node.images.Fetch(ctx, task)
	if err != nil {
		return err
	}
	_, release, err := a.node.images.Unpack(ctx, img)
	if err == nil {
		release()
	}
	return err
}
