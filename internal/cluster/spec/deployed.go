package spec

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

/* Protections that a deploy has not set

A deploy sends all that its file says, so it would remove the rules, allowlists and pins that "service update" has set.
The manager keeps those, whichever client deploys. For that it has to tell a deploy from an edit, although both are the
same call of Docker's API. An edit reads the service, changes it and sends it back, and a deploy builds it from the file.
So the manager shows the label ovnd.deployed on each service of a stack, and a request that lacks the label is a deploy.

The label's value has a digest of each protection that the last deploy's file had. It is empty until the first deploy
after an upgrade, and the manager then keeps whatever may close the service. */

// noDigests is the label's value after the deploy of a file without protections.
const noDigests = "none"

// ShowDeployed gives a stack's service the label by which the manager recognizes an edit of it.
func ShowDeployed(s *swarm.ServiceSpec) {
	if isDeploy(s.Labels) {
		s.Labels = with(s.Labels, label.Deployed, "")
	}
}

func isDeploy(labels map[string]string) bool {
	_, isEdit := labels[label.Deployed]
	return labels[policy.LabelStack] != "" && !isEdit
}

// subjectOf returns one spelling for the keys of a label that can protect a service, or "" for another label.
func subjectOf(key string) string {
	if key == label.Volumes.Key || key == label.StableSlots.Key {
		return key
	}
	return policy.Subject(key)
}

func protects(key, value string) bool {
	return subjectOf(key) != "" && (key != label.Volumes.Key || value == label.VolumesPin) && (key != label.StableSlots.Key || value != "")
}

func digestOf(key, value string) string {
	sum := sha256.Sum256([]byte(key + "=" + value))
	return fmt.Sprintf("%x", sum[:6])
}

// keepProtections returns the labels to store for a request, and a notice for each label that stays although a
// deploy's file lacks it. current may be nil.
func keepProtections(sent map[string]string, current *swarmapi.Service) (labels map[string]string, notices []string) {
	var have swarmapi.Annotations
	if current != nil {
		have = current.Spec.Annotations
	}
	labels, record := without(sent, label.Deployed), have.Labels[label.Deployed]
	if isDeploy(sent) {
		notices = keepHandSet(labels, have)
		record = recordOf(sent)
		// Rules that were only on trial must not come into force. Those of the file do, as it says.
		if audit := cmp.Or(sent[label.Audit.Key], have.Labels[label.Audit.Key]); audit != "" && !hasPolicy(sent) && hasPolicy(labels) {
			labels[label.Audit.Key] = audit
		}
	}
	if record != "" {
		labels = with(labels, label.Deployed, record)
	}
	return labels, notices
}

// recordOf returns the value of the label ovnd.deployed for a file's labels.
func recordOf(file map[string]string) string {
	var digests []string
	for key, value := range file {
		if subjectOf(key) != "" {
			digests = append(digests, digestOf(key, value))
		}
	}
	slices.Sort(digests)
	return cmp.Or(strings.Join(digests, ","), noDigests)
}

// keepHandSet adds a service's protections that no deploy has set to a file's labels. One that the file has too
// stays only if it was narrowed by hand, and the file's value has not changed since.
func keepHandSet(file map[string]string, have swarmapi.Annotations) (notices []string) {
	deployed := strings.Split(have.Labels[label.Deployed], ",")
	fileHasRules, isFirst := len(policy.Labels(file)) > 0, have.Labels[label.Deployed] == ""
	inFile := make(map[string]string) // keys, by their subjects
	for key := range file {
		if subject := subjectOf(key); subject != "" {
			inFile[subject] = key
		}
	}
	for _, key := range slices.Sorted(maps.Keys(have.Labels)) {
		value := have.Labels[key]
		if !protects(key, value) || slices.Contains(deployed, digestOf(key, value)) {
			continue
		}
		if rival, ok := inFile[subjectOf(key)]; ok {
			if !slices.Contains(deployed, digestOf(rival, file[rival])) || !isNarrower(key, value, file[rival]) {
				continue
			}
			delete(file, rival)
		} else if fileHasRules && onlyOpens(key, value, isFirst) {
			continue
		}
		file[key] = value
		notices = append(notices, fmt.Sprintf(`service %s keeps its label %s=%s, which is not known to come from its stack file. `+
			`Put it into the file, or remove it with "ovnd service update --label-rm %[2]s %[1]s"`, have.Name, key, value))
	}
	return notices
}

// onlyOpens reports whether a label that a deploy drops is a rule without which the file's other rules should apply. That
// is one for everybody. If the label may have come from the file, it is any rule that cannot limit a published port.
func onlyOpens(key, value string, mayBeFiles bool) bool {
	rules, _ := policy.ParseRules(map[string]string{key: value}) // other labels are no rules
	return len(rules) == 1 && (rules[0].Any || mayBeFiles && len(rules[0].Prefixes) == 0)
}

// hasPolicy reports whether labels include a rule or an allowlist.
func hasPolicy(labels map[string]string) bool { return len(withoutRules(labels)) < len(labels) }

// isNarrower reports whether a protection's value shuts out something that another value allows.
func isNarrower(key, value, other string) bool {
	of := func(value string) *policy.Service { return policy.NewService("", map[string]string{key: value}) }
	return policy.Subject(key) == "" || len(policy.Losses(of(other), of(value))) > 0
}
