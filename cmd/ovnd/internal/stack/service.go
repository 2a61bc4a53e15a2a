package stack

import (
	"slices"
	"time"

	"github.com/docker/cli/cli/compose/convert"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

// A service is one service of a deployment.
type service struct {
	*stackfile.Service
	before     *swarm.Service // nil for a new service
	tasks      []swarm.Task   // before the deployment
	hasGivenUp bool           // before the deployment its last task had failed, and was not restarted
	auth       string
	pulled     string // see Options.Pull

	id        string
	submitted time.Time // zero until the service has been created or updated

	watch     *rollout.Watch // nil until then
	status    rollout.Status
	printed   string
	printedAt time.Time
	advised   bool // see adviseStableSlots
}

func newService(s *stackfile.Service, seen *rollout.View) *service {
	r := &service{Service: s, before: seen.Service(s.Spec.Name)}
	if r.before == nil {
		return r
	}
	r.tasks = seen.Tasks[r.before.ID]
	isIdle := len(r.tasks) > 0 && !slices.ContainsFunc(r.tasks, func(t swarm.Task) bool { return t.DesiredState != swarm.TaskStateShutdown })
	r.hasGivenUp = isIdle && r.tasks[len(r.tasks)-1].Status.State != swarm.TaskStateComplete
	return r
}

func (r *service) name() string  { return r.Spec.Name }
func (r *service) image() string { return r.Spec.TaskTemplate.ContainerSpec.Image }

// keepsImage reports whether the service exists, and its file named the same image before.
func (r *service) keepsImage() bool {
	return r.before != nil && r.before.Spec.Labels[convert.LabelImage] == r.image()
}
