package spec

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

// A step of these histories is "deploy LABELS", "add LABELS", "rm KEYS", or "old LABELS" for a service of 0.12.
func TestDeployRemovesOnlyWhatADeployHasSet(t *testing.T) {
	for history, want := range map[string]string{
		"deploy; add allow.80=api egress=a.test volumes=pin slots=stable vip=proxy; deploy; deploy": "allow.80=api egress=a.test slots=stable volumes=pin",
		"deploy allow.80=api egress=a.test volumes=pin; add vip=proxy; deploy":                      "",
		"deploy allow.80=api; add allow.81=web; deploy":                                             "allow.81=web",
		"deploy; add allow.80=api; rm allow.80; deploy":                                             "",
		"deploy; add allow.80=api; deploy allow.80=api; deploy":                                     "",
		"deploy; add allow.80=api; deploy allow.80/tcp=api,web":                                     "allow.80/tcp=api,web",
		"deploy; add volumes=any; deploy":                                                           "",
		"deploy volumes=any; add volumes=pin; deploy volumes=any":                                   "volumes=pin",
		"deploy allow.80=api; rm allow.80; deploy allow.80=api":                                     "allow.80=api",
		"deploy allow.80=any; add allow.80=api; deploy allow.80=any; deploy allow.80=any":           "allow.80=api",
		"deploy allow.80=any; add allow.80=api; deploy allow.80=web":                                "allow.80=web",
		"deploy allow.80=api; add allow.80=any; deploy allow.80=api":                                "allow.80=api",
		"deploy egress=a.test,b.test; add egress=a.test; deploy egress=a.test,b.test":               "egress=a.test",
		"deploy egress=a.test; add egress=a.test,b.test; deploy egress=a.test":                      "egress=a.test",
		"deploy; add allow.80=api audit=true; deploy":                                               "allow.80=api audit=true",
		"deploy allow.80=api; add audit=true; deploy allow.80=api":                                  "allow.80=api",
		"deploy allow.80=api; add allow.all=any; deploy allow.80=api":                               "allow.80=api",
		"deploy; add allow.80=api; deploy allow.81=web":                                             "allow.80=api allow.81=web",
		"old allow.8080=api allow.81=192.0.2.1; deploy allow.80=api":                                "allow.80=api allow.81=192.0.2.1",
		"old allow.80=api volumes=pin; deploy":                                                      "allow.80=api volumes=pin",
		"old allow.80=api volumes=pin; rm allow.80":                                                 "volumes=pin",
		"old allow.80=api; deploy allow.80=web; deploy":                                             "",
	} {
		current := new(swarmapi.Service)
		for step := range strings.SplitSeq(history, "; ") {
			words := strings.Fields(step)
			sent := swarm.ServiceSpec{Labels: map[string]string{policy.LabelStack: "shop"}}
			if words[0] == "add" || words[0] == "rm" {
				sent.Labels = maps.Clone(current.Spec.Annotations.Labels)
				ShowDeployed(&sent)
			}
			for _, label := range words[1:] {
				key, value, _ := strings.Cut("ovnd."+label, "=")
				if sent.Labels[key] = value; words[0] == "rm" {
					delete(sent.Labels, key)
				}
			}
			if words[0] != "old" {
				sent.Labels, _ = keepProtections(sent.Labels, current)
			}
			current.Spec.Annotations.Labels = sent.Labels
		}
		var got []string
		for key, value := range without(current.Spec.Annotations.Labels, label.Deployed) {
			if name, ok := strings.CutPrefix(key, "ovnd."); ok {
				got = append(got, name+"="+value)
			}
		}
		if slices.Sort(got); strings.Join(got, " ") != want {
			t.Errorf("%s: %q, want %q", history, got, want)
		}
	}
}
