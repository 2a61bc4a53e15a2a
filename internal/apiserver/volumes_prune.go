package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/volume"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// anonymousVolume is the label of volumes that were created without a name.
	anonymousVolume = "com.docker.volume.anonymous"
	// claimsInterval is the time between two looks at the services' volumes, which a node learns just after its start.
	claimsInterval = 50 * time.Millisecond
)

// prune removes the volumes that no container uses and that have no name. With all=true, and for clients before API
// version 1.42, it also removes named ones. It spares those that a service would use.
func (s volumeServer) prune(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	unused, err := s.unusedVolumes(ctx, r)
	if err != nil {
		return err
	}
	out := types.VolumePruneReport{VolumesDeleted: []string{}}
	unused, out.Warnings = s.spareClaimed(ctx, unused)
	err = s.removeUnused(ctx, unused, &out.PruneReport)
	s.unlabel(ctx, s.self().ID, out.VolumesDeleted...)
	if err != nil {
		return err
	}
	publishPrune(s.events, events.VolumeEventType, out.SpaceReclaimed)
	return httputils.WriteJSON(w, http.StatusOK, out)
}

// unusedVolumes returns the volumes that Docker would prune.
func (s volumeServer) unusedVolumes(ctx context.Context, r *http.Request) (unused []volume.Volume, err error) {
	if err := httputils.ParseForm(r); err != nil {
		return nil, err
	}
	f, err := parseFilters(r.Form.Get("filters"), "all", "label", "label!")
	if err != nil {
		return nil, err
	}
	named, _, err := f.one("all")
	if err != nil {
		return nil, err
	}
	all, err := s.volumes.ListVolumes()
	withNames := isTrue(named) || versions.LessThan(httputils.VersionFromContext(ctx), "1.42")
	users := s.volumes.VolumeUsers()
	for _, v := range all {
		spared := !withNames && !isAnonymous(&v) || v.Status != nil // a damaged one may have lost the label that protects it
		if len(users[v.Name]) == 0 && !spared && f.wantsLabels(v.Labels) {
			unused = append(unused, v)
		}
	}
	return unused, err
}

func isAnonymous(v *volume.Volume) bool {
	_, ok := v.Labels[anonymousVolume]
	return ok
}

// spareClaimed returns the volumes that no service would use. If the node does not know the services, these are only
// the anonymous volumes of containers: those of slots have names.
func (s volumeServer) spareClaimed(ctx context.Context, volumes []volume.Volume) (rest []volume.Volume, warnings []string) {
	if len(volumes) == 0 {
		return nil, nil
	}
	claims, err := s.awaitClaims(ctx)
	var doubtful []string
	for _, v := range volumes {
		switch {
		case err != nil && !isAnonymous(&v):
			doubtful = append(doubtful, v.Name)
		case len(claims.Services(v.Name)) == 0:
			rest = append(rest, v)
		}
	}
	if len(doubtful) == 0 {
		return rest, nil
	}
	names := printable.FirstNames(doubtful, maxNamed)
	s.log.Warn("prune spares volumes, because the node does not know whether services name them", "volumes", names, "error", err)
	return rest, []string{fmt.Sprintf(`these volumes stay, because a service may name them: %s. The node does not know the services: %v. Try again later, or use "ovnd volume rm"`, names, err)}
}

func (s volumeServer) awaitClaims(ctx context.Context) (model.VolumeClaims, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderPatience)
	defer cancel()
	for {
		if claims, err := s.claims(); err == nil || !backoff.Sleep(ctx, claimsInterval) {
			return claims, err
		}
	}
}

func (s volumeServer) removeUnused(ctx context.Context, volumes []volume.Volume, report *volume.PruneReport) error {
	for _, v := range volumes {
		size := s.volumes.TreeSize(ctx, v.Mountpoint)
		switch err := s.volumes.RemoveVolume(v.Name); {
		case cerrdefs.IsConflict(err), cerrdefs.IsNotFound(err): // another request has taken or removed it
		case err != nil:
			return err
		default:
			report.VolumesDeleted = append(report.VolumesDeleted, v.Name)
			report.SpaceReclaimed += uint64(size)
		}
	}
	return nil
}
