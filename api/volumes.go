package api

import (
	"context"
	"net/http"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/volume"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/options"
)

// VolumeBackend manages the node's named volumes.
type VolumeBackend interface {
	ListVolumes() ([]volume.Volume, error)
	// CreateVolume creates a volume. If the name is taken it returns the existing
	// volume, as Docker does. Without a name it chooses one.
	CreateVolume(req volume.CreateRequest) (*volume.Volume, error)
	GetVolume(name string) (*volume.Volume, error)
	RemoveVolume(name string) error
	// DescribeVolumes returns the volumes with these names, or all, sorted and without users and sizes.
	DescribeVolumes(names []string) ([]model.NodeVolume, error)
	// VolumeUsers returns the IDs of the containers that use each volume.
	VolumeUsers() map[string][]string
}

// anonymousVolume is the label of volumes that were created without a name.
const anonymousVolume = "com.docker.volume.anonymous"

// volumeRoutes serves Docker's calls about volumes. Without a backend, missingRoutes
// answers them.
func volumeRoutes(b VolumeBackend, log *model.EventLog) []router.Route {
	if b == nil {
		return nil
	}
	s := volumeServer{b, log}
	return []router.Route{
		router.NewGetRoute("/volumes", s.list),
		router.NewPostRoute("/volumes/create", s.create),
		router.NewPostRoute("/volumes/prune", s.prune),
		router.NewGetRoute("/volumes/{name:.+}", s.inspect),
		router.NewDeleteRoute("/volumes/{name:.+}", s.remove),
	}
}

type volumeServer struct {
	volumes VolumeBackend
	events  *model.EventLog
}

func (s volumeServer) list(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	f, err := parseFilters(r.Form.Get("filters"), "dangling", "driver", "label", "name")
	if err != nil {
		return err
	}
	dangling, byUse, err := f.one("dangling")
	if err != nil {
		return err
	}
	if byUse && !slices.Contains([]string{"true", "1", "false", "0"}, dangling) {
		return invalid("invalid filter 'dangling=[%s]'", dangling)
	}
	all, err := s.volumes.ListVolumes()
	if err != nil {
		return err
	}
	users := s.volumes.VolumeUsers()
	out := volume.ListResponse{Volumes: []volume.Volume{}, Warnings: []string{}}
	matches := f.matcher("name")
	for _, v := range all {
		free := len(users[v.Name]) == 0
		useMatches := !byUse || free == isTrue(dangling)
		if matches(v.Name) && f.exact("driver", v.Driver) && f.labels("label", v.Labels) && useMatches {
			out.Volumes = append(out.Volumes, v)
		}
	}
	return httputils.WriteJSON(w, http.StatusOK, out)
}

func (s volumeServer) create(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req volume.CreateRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	if _, err := options.Volume.Check(&req, nil); err != nil {
		return invalid("%w", err)
	}
	v, err := s.volumes.CreateVolume(req)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusCreated, v)
}

func (s volumeServer) inspect(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	v, err := s.volumes.GetVolume(vars["name"])
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, v)
}

func (s volumeServer) remove(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	err := s.volumes.RemoveVolume(vars["name"])
	ignored := cerrdefs.IsNotFound(err) && isTrue(r.URL.Query().Get("force"))
	if err != nil && !ignored {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// prune removes the volumes that no container uses and that have no name. With
// all=true, and for clients before API version 1.42, it also removes named ones.
func (s volumeServer) prune(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	f, err := parseFilters(r.Form.Get("filters"), "all", "label", "label!")
	if err != nil {
		return err
	}
	named, _, err := f.one("all")
	if err != nil {
		return err
	}
	all, err := s.volumes.ListVolumes()
	if err != nil {
		return err
	}
	withNames := isTrue(named) || olderThan(httputils.VersionFromContext(ctx), "1.42")
	users := s.volumes.VolumeUsers()
	out := volume.PruneReport{VolumesDeleted: []string{}}
	for _, v := range all {
		_, anonymous := v.Labels[anonymousVolume]
		spared := !withNames && !anonymous || v.Status != nil // a damaged one may have lost the label that protects it
		if len(users[v.Name]) > 0 || spared || !f.wantsLabels(v.Labels) {
			continue
		}
		size := FolderSize(v.Mountpoint)
		if err := s.volumes.RemoveVolume(v.Name); err != nil {
			if cerrdefs.IsConflict(err) || cerrdefs.IsNotFound(err) {
				continue // another request has taken or removed it
			}
			return err
		}
		out.VolumesDeleted = append(out.VolumesDeleted, v.Name)
		out.SpaceReclaimed += uint64(size)
	}
	publishPrune(s.events, events.VolumeEventType, out.SpaceReclaimed)
	return httputils.WriteJSON(w, http.StatusOK, out)
}
