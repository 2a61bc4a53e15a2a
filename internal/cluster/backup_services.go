package cluster

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

// A BackupService is what a service needs beside the swarm's store.
type BackupService struct {
	Name, Image  string
	RegistryAuth string   // as in Docker's API; may be empty
	volumes      []string // patterns of those with data that it needs
}

func backupServices(services []*swarmapi.Service) (list []BackupService) {
	for _, s := range services {
		c := s.Spec.Task.GetContainer()
		if c == nil || isLease(s) {
			continue
		}
		b := BackupService{Name: s.Spec.Annotations.Name, Image: c.Image}
		if c.PullOptions != nil {
			b.RegistryAuth = c.PullOptions.RegistryAuth
		}
		if spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task) != label.VolumesAny { // a cache may lose its data
			b.volumes = spec.VolumePatterns(&s.Spec)
		}
		list = append(list, b)
	}
	return list
}

// Needs reports whether a service has data in the volumes of this name.
func (b *Backup) Needs(volume string) bool {
	return slices.ContainsFunc(b.Services, func(s BackupService) bool {
		return len(model.VolumeClaims{s.Name: s.volumes}.Services(volume)) > 0
	})
}

// KeepsData reports whether a backup can count on the node's volumes. Docker's nodes send none, and an ephemeral node's
// end with it.
func (n *BackupNode) KeepsData() bool {
	labels := n.Node.Description.Engine.Labels
	return labels[spec.LabelOvnd] == "true" && labels[LabelEphemeral] == ""
}
