package cluster

import (
	"path"
	"regexp"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// A BackupService is what a service needs beside the swarm's store.
type BackupService struct {
	Name, Image  string
	RegistryAuth string   // as in Docker's API; may be empty
	volumes      []string // patterns of [path.Match]
	isCache      bool     // any node's copy of its volumes will do, so their data may be lost
}

var anyTemplate = regexp.MustCompile(`{{.*?}}`)

func backupServices(services []*swarmapi.Service) (list []BackupService) {
	for _, s := range services {
		c := s.Spec.Task.GetContainer()
		if c == nil || isLease(s) {
			continue
		}
		b := BackupService{Name: s.Spec.Annotations.Name, Image: c.Image, isCache: spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task) == spec.VolumesAny}
		if c.PullOptions != nil {
			b.RegistryAuth = c.PullOptions.RegistryAuth
		}
		for i := range c.Mounts {
			if m := &c.Mounts[i]; m.Type == swarmapi.MountTypeVolume && m.Source != "" {
				b.volumes = append(b.volumes, anyTemplate.ReplaceAllString(m.Source, "*"))
			}
		}
		list = append(list, b)
	}
	return list
}

// Needs reports whether a service has data in the volumes of this name.
func (b *Backup) Needs(volume string) bool {
	matches := func(pattern string) bool {
		ok, _ := path.Match(pattern, volume) // an invalid pattern is no valid name either
		return ok
	}
	return slices.ContainsFunc(b.Services, func(s BackupService) bool {
		return !s.isCache && (slices.ContainsFunc(s.volumes, matches) || model.IsSlotVolumeOf(volume, s.Name, s.Image))
	})
}

// KeepsData reports whether a backup can count on the node's volumes. Docker's nodes send none, and an ephemeral node's
// end with it.
func (n *BackupNode) KeepsData() bool {
	labels := n.Node.Description.Engine.Labels
	return labels[spec.LabelOvnd] == "true" && labels[LabelEphemeral] == ""
}
