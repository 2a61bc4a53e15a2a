package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// labelAttempts limits the attempts to update a node that the leader changes at the same time.
const labelAttempts = 5

// removeAny deletes a volume on the node that the request names, or on the only node that has it.
func (s volumeServer) removeAny(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	name, term := r.URL.Query().Get("name"), r.URL.Query().Get("node")
	if !model.IsVolumeName(name) {
		return noSuchVolume(name)
	}
	node, err := s.chooseCopy(ctx, name, term)
	if err != nil {
		return err
	}
	switch {
	case node.ID != s.self().ID:
		err = s.removeThere(ctx, &node, name)
	case term != "":
		err = s.volumes.RemoveVolume(name, s.endedTasks()...)
	default:
		err = s.removeAsDocker(name)
	}
	// The node's user may have deleted the volume, and then only the label is left.
	onlyLabel := cerrdefs.IsNotFound(err) && len(labelledVolumes(&node, name)) > 0
	if err != nil && !onlyLabel {
		return err
	}
	s.unlabel(ctx, node.ID, name)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// chooseCopy returns the node whose volume a request means. A volume of this node that no service has used here is the
// user's own, so other nodes' volumes of that name do not compete with it.
func (s volumeServer) chooseCopy(ctx context.Context, name, term string) (swarm.Node, error) {
	own, err := s.describe(model.VolumeQuery{Names: []string{name}})
	if err != nil || term == "" && len(own) > 0 && !own[0].OfService {
		return s.self(), err
	}
	nodes, err := s.chooseNodes(ctx, term)
	switch {
	case nodes == nil:
		return swarm.Node{}, err
	case len(nodes) == 1:
		return nodes[0], nil
	}
	found := s.survey(ctx, nodes, name, false)
	nodeOf := func(id string) swarm.Node {
		return nodes[max(0, slices.IndexFunc(nodes, func(n swarm.Node) bool { return n.ID == id }))]
	}
	if len(found.Volumes) == 0 {
		return swarm.Node{}, cerrdefs.ErrNotFound.WithMessage(strings.Join(append([]string{noSuchVolume(name).Error()}, found.Warnings...), "; "))
	}
	first := nodeOf(found.Volumes[0].NodeID)
	// No task is known to have used this node's copy, as after a restore.
	isSpare := first.ID == found.selfID && found.Volumes[0].LastUsed.IsZero() && len(labelledVolumes(&first, name)) == 0
	if len(found.Volumes) == 1 || isSpare {
		return first, nil
	}
	names := make([]string, len(found.Volumes))
	for i, v := range found.Volumes {
		names[i] = v.Node
	}
	return swarm.Node{}, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf(`nodes %s each have a volume %s: compare them with "ovnd volume ls", and choose one with "ovnd volume rm --node NODE %[2]s"`,
		printable.FirstNames(names, maxNamed), name))
}

// removeAsDocker lets the tasks in a service's history keep a volume of this node, as Docker does.
func (s volumeServer) removeAsDocker(name string) error {
	err := s.volumes.RemoveVolume(name)
	if !cerrdefs.IsConflict(err) {
		return err
	}
	ended := s.endedTasks()
	if slices.ContainsFunc(s.volumes.VolumeUsers()[name], func(id string) bool { return !slices.Contains(ended, id) }) {
		return err
	}
	return fmt.Errorf(`%w. These tasks have ended: "ovnd volume rm --node self %s" deletes the volume anyway`, err, name)
}

// endedTasks returns the container IDs of the services' tasks that have ended. They never start again.
func (f volumeFinder) endedTasks() (ids []string) {
	for _, c := range (tasksOnly{f.containers}).Containers() {
		if c.State.Status == container.StateExited {
			ids = append(ids, c.ID)
		}
	}
	return ids
}

// removeThere has no time limit but that of the connection, because a large volume takes long.
func (s volumeServer) removeThere(ctx context.Context, n *swarm.Node, name string) error {
	req := &http.Request{Method: http.MethodDelete, URL: &url.URL{Path: nodeVolumesPath, RawQuery: url.Values{"name": {name}}.Encode()}}
	err := s.rm.Do(ctx, n, req, func(io.Reader) error { return nil })
	if err == nil {
		return nil
	}
	if refusal, ok := errors.AsType[remote.Refusal](err); ok {
		text := fmt.Sprintf("node %s: %s", nodeName(n), printable.Text(refusal.Message))
		if refusal.Status == http.StatusNotFound {
			return cerrdefs.ErrNotFound.WithMessage(text)
		}
		return cerrdefs.ErrConflict.WithMessage(text)
	}
	return cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("cannot delete volume %s on node %s: %v", name, nodeName(n), err))
}

// remove deletes a volume for a manager, if a service has used it.
func (s managersVolumes) remove(ctx context.Context, _ http.ResponseWriter, r *http.Request, _ map[string]string) error {
	name := r.URL.Query().Get("name")
	s.audit.record(ctx, "remove volume", "", "volume", name)
	found, err := s.finder.describe(model.VolumeQuery{Names: []string{name}})
	switch {
	case err != nil:
		return err
	case len(found) == 0:
		return noSuchVolume(name)
	case !found[0].OfService:
		return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf(`no service has used volume %s, so only the node's user may delete it: run "ovnd volume rm %[1]s" there`, name))
	}
	if users := append(found[0].Tasks, slices.Repeat([]string{privateUser}, len(found[0].Users))...); len(users) > 0 {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("remove %s: volume is in use - [%s]", name, strings.Join(users, ", ")))
	}
	return s.finder.volumes.RemoveVolume(name, s.finder.endedTasks()...)
}

// unlabel removes a node's labels for deleted volumes, so that no task waits for them. Only a manager can.
func (s volumeServer) unlabel(ctx context.Context, nodeID string, names ...string) {
	if len(names) == 0 || !s.rm.IsManager() {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaderPatience)
	defer cancel()
	_, err := untilDone(ctx, func() (_ any, err error) {
		for range labelAttempts {
			if err = s.tryUnlabel(nodeID, names); err == nil || ctx.Err() != nil {
				break
			}
		}
		return nil, err
	})
	if err != nil {
		s.log.Warn("a node may keep its labels for deleted volumes", "node", nodeID, "volumes", printable.FirstNames(names, maxNamed), "error", err)
	}
}

func (s volumeServer) tryUnlabel(nodeID string, names []string) error {
	n, err := s.rm.Swarm.GetNode(nodeID)
	if err != nil {
		return err
	}
	count := len(n.Spec.Labels)
	for _, name := range names {
		delete(n.Spec.Labels, spec.LabelVolumePrefix+name)
	}
	if len(n.Spec.Labels) == count {
		return nil
	}
	return s.rm.Swarm.UpdateNode(n.ID, n.Version.Index, n.Spec)
}
