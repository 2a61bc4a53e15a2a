package containers

import (
	"context"
	"errors"
	"fmt"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// CreateContainer implements apiserver.StoredContainers.
func (s *Store) CreateContainer(ctx context.Context, req apiserver.CreateContainer) (id string, warnings []string, err error) {
	img, err := s.cfg.Images.Get(req.Config.Image)
	if err != nil {
		name := req.Config.Image
		if n, perr := image.ParseName(name); perr == nil && errors.Is(err, image.ErrNotFound) {
			name = image.Familiar(n.String())
		}
		return "", nil, cerrdefs.ErrNotFound.WithMessage("No such image: " + name)
	}
	rec := record{
		ID: model.NewID(), Created: time.Now(), Image: req.Config.Image, ImageID: img.ID, Manifest: img.Manifest,
		Config: req.Config, HostConfig: req.HostConfig, Networks: req.Networks, DirectRoute: true, ChangesIDs: true,
	}
	if workload.ApplyImageDefaults(rec.Config, img); len(rec.Config.Entrypoint)+len(rec.Config.Cmd) == 0 {
		return "", nil, cerrdefs.ErrInvalidArgument.WithMessage("no command specified")
	}
	s.nameNetworks(ctx, &rec)
	if warnings, err = s.complete(&rec, img.Config.Config.Labels); err != nil {
		return "", nil, err
	}
	if req.Name == "" {
		req.Name = s.chooseName()
	}
	if rec.Name, err = s.checkName(req.Name); err != nil {
		return "", nil, err
	}
	if rec.Mounts, err = s.resolveMounts(&rec); err != nil { // makes volumes
		return "", nil, err
	}
	warnings = append(warnings, s.warnFallbackPorts(&rec)...)
	warnings = append(warnings, s.warnOpenPorts(&rec)...)
	warnings = append(warnings, s.warnTmpfs(rec.Mounts)...)
	warnings = append(warnings, s.warnNames(ctx, &rec)...)
	s.cfg.Images.Use(rec.ID, img)
	if err := s.register(rec); err != nil {
		s.cfg.Images.RemoveFiles(rec.ID)
		s.removeAnonymous(rec.Mounts)
		return "", nil, err
	}
	return rec.ID, warnings, nil
}

// register adds a new container to the table and saves its record.
func (s *Store) register(rec record) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkFreeLocked(rec.Name); err != nil { // created meanwhile
		return err
	}
	if len(s.byID) >= maxContainers {
		return cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("this node already has %d containers: remove some with 'docker container prune'", maxContainers))
	}
	if err := jsonfile.Save(s.recordFile(rec.ID), &rec); err != nil {
		return err
	}
	s.addLocked(rec).publish(events.ActionCreate, nil)
	return nil
}
