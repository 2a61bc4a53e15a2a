package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/model"
)

// nodeVolumesPath is the route by which a manager asks another node for its volumes.
const nodeVolumesPath = "/ovnd/node/volumes"

const (
	// findTimeout limits the wait for the answers of all nodes.
	findTimeout = 8 * time.Second
	// sizeTimeout limits a node's walk through its volumes. The volumes that it has not finished have no size.
	sizeTimeout = 4 * time.Second
	// privateUser replaces the names of a node's own containers in its answer to a manager.
	privateUser = "(private container)"
)

var errUnknownNode = errors.New("it is not in the swarm")

// A volumeFinder implements model.VolumeFinder.
type volumeFinder struct {
	rm         *remote.Client
	containers ContainerBackend
	volumes    VolumeBackend
}

// NewVolumeFinder returns a finder for the volumes of this node and of the other nodes of its swarm.
func NewVolumeFinder(swarm remote.Swarm, nodes remote.Dialer, containers ContainerBackend, volumes VolumeBackend) model.VolumeFinder {
	return volumeFinder{&remote.Client{Streams: context.Background(), Swarm: swarm, Nodes: nodes}, containers, volumes}
}

// FindVolumes implements model.VolumeFinder.
func (f volumeFinder) FindVolumes(ctx context.Context, nodeIDs []string, q model.VolumeQuery) map[string]model.VolumeAnswer {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	self := "" // a guest has no ID
	if f.rm.Nodes != nil {
		self = f.rm.Nodes.NodeID()
	}
	own := make(chan model.VolumeAnswer, 1)
	if slices.Contains(nodeIDs, self) {
		go func() {
			list, err := untilDone(ctx, func() ([]model.NodeVolume, error) { return f.local(ctx, q) })
			own <- model.VolumeAnswer{Volumes: list, Err: err}
		}()
	}
	answers := f.askOthers(ctx, slices.DeleteFunc(slices.Clone(nodeIDs), func(id string) bool { return id == self }), q)
	if slices.Contains(nodeIDs, self) {
		answers[self] = <-own
	}
	return answers
}

// untilDone calls a function that takes no context, and may wait for a disk or a leader.
func untilDone[T any](ctx context.Context, call func() (T, error)) (T, error) {
	var value T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = call()
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return *new(T), channel.ErrNoAnswer
	}
}

func (f volumeFinder) askOthers(ctx context.Context, nodeIDs []string, q model.VolumeQuery) map[string]model.VolumeAnswer {
	answers := make(map[string]model.VolumeAnswer)
	if len(nodeIDs) == 0 {
		return answers
	}
	nodes, err := untilDone(ctx, f.rm.OtherNodes)
	missing := errUnknownNode
	if err != nil {
		missing = fmt.Errorf("it cannot be looked up: %w", err)
	}
	for _, id := range nodeIDs {
		answers[id] = model.VolumeAnswer{Err: missing}
	}
	nodes = slices.DeleteFunc(nodes, func(n swarm.Node) bool { return answers[n.ID].Err == nil })
	for _, a := range remote.Ask[[]model.NodeVolume](ctx, f.rm, nodes, queryURL(q), findTimeout, remote.MaxAnswer) {
		switch {
		case errors.Is(a.Err, context.DeadlineExceeded):
			answers[a.ID] = model.VolumeAnswer{Err: channel.ErrNoAnswer}
		case a.Err != nil:
			answers[a.ID] = model.VolumeAnswer{Err: a.Err}
		default:
			answers[a.ID] = model.VolumeAnswer{Volumes: plausibleVolumes(*a.Value, q)}
		}
	}
	return answers
}

func queryURL(q model.VolumeQuery) url.URL {
	query := url.Values{"names": {strings.Join(q.Names, " ")}}
	if q.All {
		query.Set("all", "1")
	}
	if q.Sizes {
		query.Set("sizes", "1")
	}
	return url.URL{Path: nodeVolumesPath, RawQuery: query.Encode()}
}

// plausibleVolumes returns the volumes of another node's answer that have a valid name and that the query has asked for,
// sorted and each once.
func plausibleVolumes(list []model.NodeVolume, q model.VolumeQuery) []model.NodeVolume {
	list = slices.DeleteFunc(list, func(v model.NodeVolume) bool { return !model.IsVolumeName(v.Name) || !q.Wants(v.Name) })
	slices.SortFunc(list, func(a, b model.NodeVolume) int { return strings.Compare(a.Name, b.Name) })
	return slices.CompactFunc(list, func(a, b model.NodeVolume) bool { return a.Name == b.Name })
}

// local returns this node's volumes, as its own user sees them.
func (f volumeFinder) local(ctx context.Context, q model.VolumeQuery) ([]model.NodeVolume, error) {
	list, err := f.describe(q)
	if q.Sizes {
		f.measure(ctx, list)
	}
	return list, err
}

// describe returns this node's volumes with their users, but without sizes.
func (f volumeFinder) describe(q model.VolumeQuery) ([]model.NodeVolume, error) {
	list, err := f.volumes.DescribeVolumes(q)
	if err != nil || len(list) == 0 {
		return list, err
	}
	users, byID := f.volumes.VolumeUsers(), make(map[string]model.Container)
	for _, c := range f.containers.Containers() {
		byID[c.ID] = c
	}
	for i := range list {
		for _, id := range users[list[i].Name] {
			if c, ok := byID[id]; ok {
				addUser(&list[i], &c)
			}
		}
		slices.Sort(list[i].Users)
		slices.Sort(list[i].Tasks)
		list[i].Users, list[i].Tasks = slices.Compact(list[i].Users), slices.Compact(list[i].Tasks)
	}
	return list, nil
}

func addUser(v *model.NodeVolume, c *model.Container) {
	switch {
	case !remote.IsTask(*c) || c.Stored != nil:
		v.Users = append(v.Users, c.Name)
	case c.State.Status != container.StateExited:
		v.Tasks, v.OfService = append(v.Tasks, c.Name), true
	default:
		v.OfService = true
	}
	if c.Running() {
		v.LastUsed, v.InUse = time.Now().UTC(), true
	}
}

// measure fills in the sizes that it can find within sizeTimeout.
func (f volumeFinder) measure(ctx context.Context, list []model.NodeVolume) {
	ctx, cancel := context.WithTimeout(ctx, sizeTimeout)
	defer cancel()
	for i := range list {
		dir := list[i].Mountpoint
		if dir == "" || ctx.Err() != nil {
			continue
		}
		size, _ := untilDone(ctx, func() (int64, error) { return f.volumes.TreeSize(ctx, dir), nil })
		if ctx.Err() == nil { // or it is only a part
			list[i].Size = size
		}
	}
}

// managersVolumes answers a manager's volumeFinder.
type managersVolumes struct {
	finder volumeFinder
	audit  *audit
}

// list hides the volumes that no service has used. If the manager names such a volume, it gets the facts that
// decide whether and where a service can use it, but not the labels.
func (s managersVolumes) list(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	names, err := volumeNames(r)
	if err != nil {
		return err
	}
	s.audit.record(ctx, "list volumes", "")
	all, err := s.finder.describe(model.VolumeQuery{Names: names, All: httputils.BoolValue(r, "all")})
	if err != nil {
		return err
	}
	var shown []model.NodeVolume
	for _, v := range all {
		v.Users = slices.Repeat([]string{privateUser}, len(v.Users))
		if v.OfService {
			shown = append(shown, v)
		} else if slices.Contains(names, v.Name) {
			v.Labels = nil
			shown = append(shown, v)
		}
	}
	if httputils.BoolValue(r, "sizes") {
		s.finder.measure(ctx, shown)
	}
	return httputils.WriteJSON(w, http.StatusOK, shown)
}
