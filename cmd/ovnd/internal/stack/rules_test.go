package stack

import (
	"slices"
	"testing"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/policy"
)

func TestStackWarnsOnlyOfUnknownSources(t *testing.T) {
	service := func(name string, labels map[string]string) stackfile.Service {
		labels[policy.LabelStack] = "shop"
		return stackfile.Service{Spec: swarm.ServiceSpec{Annotations: swarm.Annotations{Name: name, Labels: labels}}}
	}
	db := service("shop_db", map[string]string{"ovnd.allow.5432": "api, typo, invite:dba"})
	ofManager := append(policy.New(policy.State{}).Warnings(policy.NewService(db.Spec.Name, db.Spec.Labels), nil), "other")
	w := newRuleWarnings(&stackfile.Stack{Services: []stackfile.Service{db, service("shop_api", map[string]string{})}})
	if got := w.filter("shop_db", slices.Clone(ofManager)); len(got) != 3 || !slices.Equal(got, ofManager[1:]) {
		t.Errorf("got %q, want those of typo and invite:dba, and the other", got)
	}
}
