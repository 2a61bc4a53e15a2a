package stack

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

// writer reads "IMAGE SOURCE TARGET [ro|stopped]".
func writer(name, text string) swarm.ServiceSpec {
	words := append(strings.Fields(text), "")
	m := mount.Mount{Type: mount.TypeVolume, Source: words[1], Target: words[2], ReadOnly: words[3] == "ro"}
	if strings.HasPrefix(m.Source, "/") {
		m.Type = mount.TypeBind
	}
	spec := swarm.ServiceSpec{Name: name, Mode: swarm.ServiceMode{Replicated: &swarm.ReplicatedService{Replicas: new(uint64(1))}}}
	if words[3] == "stopped" {
		*spec.Mode.Replicated.Replicas = 0
	}
	spec.TaskTemplate.ContainerSpec = &swarm.ContainerSpec{Image: words[0], Mounts: []mount.Mount{m}}
	return spec
}

func TestCheckRenames(t *testing.T) {
	const postgres = "postgres:17 data /pg"
	for _, c := range []struct {
		old, next                   string
		prune, oldInFile, nextExist bool
		want                        string
	}{
		{old: postgres, next: postgres, want: "refused"},
		{old: postgres, next: "timescale data /pg/", want: "refused"},
		{old: postgres, next: "docker.io/library/postgres:18 data /new", want: "refused"},
		{old: "postgres /srv/pg /pg", next: "postgres /srv/pg /pg", want: "refused"},
		{old: "postgres d-{{.Task.Slot}} /pg", next: "postgres d-{{.Task.Slot}} /pg", want: "refused"},
		{old: postgres, next: "restic data /backup", want: "warned"},
		{old: postgres, next: postgres, prune: true},
		{old: postgres, next: postgres, oldInFile: true},
		{old: postgres, next: postgres, nextExist: true},
		{old: postgres, next: postgres + " ro"},
		{old: postgres + " stopped", next: postgres},
		{old: postgres, next: "postgres other /pg"},
		{old: "postgres {{.Service.Name}} /pg", next: "postgres {{.Service.Name}} /pg"},
		{old: "traefik /srv/certs /certs", next: "nginx /srv/certs /certs"},
	} {
		var warnings strings.Builder
		seen := &rollout.View{Services: []swarm.Service{{Spec: writer("old", c.old)}}}
		if c.nextExist {
			seen.Services = append(seen.Services, swarm.Service{Spec: writer("next", c.next)})
		}
		d := &deployment{CLI: &cli.CLI{Err: &warnings}, Prune: c.prune, stack: &stackfile.Stack{}}
		d.services = []*service{newService(&stackfile.Service{Spec: writer("next", c.next)}, seen)}
		if c.oldInFile {
			d.services = append(d.services, newService(&stackfile.Service{Spec: writer("old", c.old)}, seen))
		}
		var got string
		if d.checkRenames(seen) != nil {
			got = "refused"
		} else if warnings.Len() > 0 {
			got = "warned"
		}
		if got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
