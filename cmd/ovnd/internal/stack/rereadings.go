package stack

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

// warnRereadings returns a warning for each value that changes in a service because Docker's loader has deployed it.
// None has the value, which may be a password.
func (r *service) warnRereadings(all []stackfile.Rereading) (warnings []string) {
	if r.before == nil || len(all) == 0 {
		return nil
	}
	before, after := asJSON(r.before.Spec), asJSON(r.Spec)
	for _, one := range all {
		docker, own := wordAsJSON(one.Docker), wordAsJSON(one.Own)
		gainsOwn := strings.Count(after, own) > strings.Count(before, own) && own != "" && strings.Contains(before, docker)
		losesDocker := strings.Count(after, docker) < strings.Count(before, docker) && own == ""
		if gainsOwn || losesDocker {
			warnings = append(warnings, fmt.Sprintf(`%s: this value changes in service %s: the docker CLI and ovnd 0.5 misread $NAME-text, and "$" in a `+
				`default. "service rollback %[2]s" restores it; to keep the old value, write it literally in the file`, one.Place, r.name()))
		}
	}
	return slices.Compact(warnings)
}

func asJSON(value any) string {
	text, _ := json.Marshal(value) // specs and texts always have one
	return string(text)
}

// wordAsJSON returns a word as a spec's JSON has it. A relative path is only the end of the spec's.
func wordAsJSON(word string) string {
	return strings.Trim(asJSON(strings.TrimLeft(word, ".~")), `"`)
}
