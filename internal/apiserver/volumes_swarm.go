package apiserver

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/printable"
)

/* The volumes of all nodes

Docker's calls stay with the node's own volumes, also on a manager: Compose would take another node's volume for its own,
and delete it at "down -v". Only ovnd's commands use /ovnd/volumes. */

const (
	// leaderPatience is how long a call about volumes waits for the swarm's store. Without a quorum the node still
	// manages its own volumes.
	leaderPatience = 3 * time.Second
	// maxNamed limits the nodes or volumes that an answer names in its messages.
	maxNamed = 10
	// selfNode names this node in a request.
	selfNode = "self"
)

// self returns as much of this node as it knows without a manager.
func (s volumeServer) self() swarm.Node {
	self := swarm.Node{Description: swarm.NodeDescription{Hostname: s.system.System().Hostname}}
	if s.rm.Nodes != nil {
		self.ID = s.rm.Nodes.NodeID()
	}
	return self
}

// chooseNodes returns the node that term names, or all that this node can ask if term is empty. It returns this node
// beside the error if the others are unknown.
func (s volumeServer) chooseNodes(ctx context.Context, term string) ([]swarm.Node, error) {
	self, isManager := s.self(), s.rm.IsManager()
	switch {
	case term == selfNode, !isManager && slices.Contains([]string{"", self.ID, self.Description.Hostname}, term):
		return []swarm.Node{self}, nil
	case !isManager:
		return nil, invalid("only a manager reaches the volumes of node %s: run the command on a manager, or on that node", term)
	case term != "":
		n, err := s.rm.Swarm.GetNode(term)
		if err != nil {
			return nil, invalid("%v", err) // "not found" would mean the volume, which "rm -f" ignores
		}
		return []swarm.Node{n}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, leaderPatience)
	defer cancel()
	nodes, err := untilDone(ctx, func() ([]swarm.Node, error) { return s.rm.Swarm.GetNodes(swarmbackend.NodeListOptions{}) })
	if err != nil {
		return []swarm.Node{self}, fmt.Errorf("the swarm's leader does not list the other nodes: %w", err)
	}
	return nodes, nil
}

// A survey has the volumes that a user may see on some nodes.
type survey struct {
	types.VolumeReport
	claims model.VolumeClaims // nil: unknown
	selfID string
}

// survey asks nodes for the volumes of a name, or for all.
func (s volumeServer) survey(ctx context.Context, nodes []swarm.Node, name string, sizes bool) *survey {
	out := &survey{selfID: s.self().ID}
	out.claims, _ = s.claims() // they only add to what the nodes say
	q := model.VolumeQuery{Names: []string{name}, Sizes: sizes}
	if name == "" {
		q.Names, q.All = out.claims.Names(), true
		q.Names = q.Names[:min(len(q.Names), MaxNodeVolumes)]
	}
	ids := make([]string, len(nodes))
	for i := range nodes {
		ids[i] = nodes[i].ID
	}
	answers := s.FindVolumes(ctx, ids, q)
	for i := range nodes {
		out.add(&nodes[i], answers[ids[i]], name)
	}
	if more := len(out.Warnings) - maxNamed; more > 0 {
		out.Warnings = append(out.Warnings[:maxNamed], fmt.Sprintf("%d more nodes cannot be asked", more))
	}
	slices.SortFunc(out.Volumes, out.compare)
	return out
}

func (s *survey) compare(a, b types.Volume) int {
	key := func(v *types.Volume) string {
		if v.NodeID == s.selfID {
			return ""
		}
		return v.Node + " " + v.NodeID
	}
	return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(key(&a), key(&b)))
}

// add adds a node's answer, or else what its labels say.
func (s *survey) add(n *swarm.Node, a model.VolumeAnswer, name string) {
	if a.Err != nil {
		a.Volumes = labelledVolumes(n, name)
		s.Warnings = append(s.Warnings, fmt.Sprintf("node %s may have more volumes than the managers know, and cannot be asked: %v", nodeName(n), a.Err))
	}
	for _, v := range a.Volumes {
		shown := showVolume(n, &v)
		shown.Services = append([]string{}, s.claims.Services(v.Name)...)
		if a.Err != nil {
			shown.Error = a.Err.Error()
		}
		if isPrivate := !v.OfService && len(shown.Services) == 0; !isPrivate || n.ID == s.selfID {
			s.Volumes = append(s.Volumes, shown)
		}
	}
}

func nodeName(n *swarm.Node) string { return cmp.Or(printable.Text(n.Description.Hostname), n.ID) }

// labelledVolumes returns the volumes that a node has by its labels: that of a name, or all.
func labelledVolumes(n *swarm.Node, name string) (list []model.NodeVolume) {
	for key := range n.Spec.Labels {
		if found, ok := strings.CutPrefix(key, spec.LabelVolumePrefix); ok && model.IsVolumeName(found) && cmp.Or(name, found) == found {
			list = append(list, model.NodeVolume{Name: found, Size: -1, OfService: true})
		}
	}
	return list
}

// showVolume returns empty lists and maps instead of nil, as Docker's call does.
func showVolume(n *swarm.Node, v *model.NodeVolume) types.Volume {
	out := types.Volume{
		Name: v.Name, Driver: "local", Scope: "local", Mountpoint: v.Mountpoint, Labels: map[string]string{}, Options: map[string]string{},
		Node: nodeName(n), NodeID: n.ID, Size: max(v.Size, -1), LastUsed: v.LastUsed, InUse: v.InUse,
		Containers: append([]string{}, v.Users...), Tasks: append([]string{}, v.Tasks...),
	}
	maps.Copy(out.Labels, v.Labels)
	maps.Copy(out.Options, v.Options)
	if !v.CreatedAt.IsZero() {
		out.CreatedAt = v.CreatedAt.Format(time.RFC3339)
	}
	for _, file := range v.Damaged {
		if out.Status == nil {
			out.Status = make(map[string]any)
		}
		out.Status[file] = "damaged"
	}
	return out
}

// listAll serves a [types.VolumeRequest].
func (s volumeServer) listAll(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	matches, err := parseVolumeFilters(r)
	if err != nil {
		return err
	}
	name := r.Form.Get("name")
	if name != "" && !model.IsVolumeName(name) {
		return noSuchVolume(name)
	}
	nodes, err := s.chooseNodes(ctx, r.Form.Get("node"))
	if nodes == nil {
		return err
	}
	found := s.survey(ctx, nodes, name, httputils.BoolValue(r, "sizes"))
	if err != nil {
		found.Warnings = append(found.Warnings, "only this node's volumes are known: "+err.Error())
	}
	users := s.volumes.VolumeUsers()
	found.Volumes = slices.DeleteFunc(found.Volumes, func(v types.Volume) bool {
		if v.NodeID == found.selfID {
			return !matches(&v.Volume, len(users[v.Name]) == 0)
		}
		return !matches(&v.Volume, v.Error == "" && found.claims != nil && len(v.Containers)+len(v.Tasks)+len(v.Services) == 0)
	})
	return httputils.WriteJSON(w, http.StatusOK, found.VolumeReport)
}

func noSuchVolume(name string) error {
	return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("get %s: no such volume", name))
}
