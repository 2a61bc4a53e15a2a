package apiserver

import (
	"context"
	"log/slog"
	"net/http"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/volume"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// VolumeBackend manages the node's named volumes.
type VolumeBackend interface {
	ListVolumes() ([]volume.Volume, error)
	// CreateVolume creates a volume. If the name is taken it returns the existing
	// volume, as Docker does. Without a name it chooses one.
	CreateVolume(req volume.CreateRequest) (*volume.Volume, error)
	GetVolume(name string) (*volume.Volume, error)
	// RemoveVolume returns a conflict if a container uses the volume, other than those with the IDs in despite.
	RemoveVolume(name string, despite ...string) error
	// DescribeVolumes returns the volumes that a query wants, sorted and without users and sizes.
	DescribeVolumes(model.VolumeQuery) ([]model.NodeVolume, error)
	// TreeSize returns the bytes below a volume's Mountpoint, also those of other users of containers.
	TreeSize(ctx context.Context, dir string) int64
	// VolumeUsers returns the IDs of the containers that use each volume.
	VolumeUsers() map[string][]string
}

// VolumeRoutes serves Docker's calls about the node's own volumes, and ovnd's calls about the volumes of all nodes.
// claims returns the volumes that services name, or why the node does not know them.
func (s *Server) VolumeRoutes(claims func() (model.VolumeClaims, error), others *remote.Client) []router.Route {
	v := volumeServer{volumeFinder{others, s.containers, s.volumes}, claims, s.system, s.events, s.log}
	return []router.Route{
		router.NewGetRoute("/volumes", v.list),
		router.NewPostRoute("/volumes/create", v.create),
		router.NewPostRoute("/volumes/prune", v.prune),
		router.NewGetRoute("/volumes/{name:.+}", v.inspect),
		router.NewDeleteRoute("/volumes/{name:.+}", v.remove),
		router.NewGetRoute("/ovnd/volumes", v.listAll),
		router.NewDeleteRoute("/ovnd/volumes", v.removeAny),
	}
}

type volumeServer struct {
	volumeFinder
	claims func() (model.VolumeClaims, error)
	system SystemBackend
	events *model.EventLog
	log    *slog.Logger
}

// parseVolumeFilters parses a request's form, and returns its filters as a test. free says that nothing uses the volume.
func parseVolumeFilters(r *http.Request) (matches func(v *volume.Volume, free bool) bool, err error) {
	if err := httputils.ParseForm(r); err != nil {
		return nil, err
	}
	f, err := parseFilters(r.Form.Get("filters"), "dangling", "driver", "label", "name")
	if err != nil {
		return nil, err
	}
	dangling, byUse, err := f.one("dangling")
	if err != nil {
		return nil, err
	}
	if byUse && !slices.Contains([]string{"true", "1", "false", "0"}, dangling) {
		return nil, invalid("invalid filter 'dangling=[%s]'", dangling)
	}
	nameMatches := f.matcher("name")
	return func(v *volume.Volume, free bool) bool {
		return nameMatches(v.Name) && f.exact("driver", v.Driver) && f.labels("label", v.Labels) && (!byUse || free == isTrue(dangling))
	}, nil
}

func (s volumeServer) list(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	matches, err := parseVolumeFilters(r)
	if err != nil {
		return err
	}
	all, err := s.volumes.ListVolumes()
	if err != nil {
		return err
	}
	users := s.volumes.VolumeUsers()
	out := volume.ListResponse{Volumes: []volume.Volume{}, Warnings: []string{}}
	for _, v := range all {
		if matches(&v, len(users[v.Name]) == 0) {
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
	if _, err := dockerfields.Volume.Check(&req, nil); err != nil {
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

func (s volumeServer) remove(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	err := s.volumes.RemoveVolume(vars["name"])
	ignored := cerrdefs.IsNotFound(err) && isTrue(r.URL.Query().Get("force"))
	if err != nil && !ignored {
		return err
	}
	if err == nil {
		s.unlabel(ctx, s.self().ID, vars["name"])
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}
