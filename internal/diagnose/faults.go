package diagnose

import (
	"fmt"
	"slices"

	"github.com/ovnd/ovnd/api/types"
)

const faultRemedy = `The fault ends when its "ovnd fault" command ends`

// brokenByFault reports whether a fault explains why an attempt got no answer or was refused. Few servers answer a
// datagram anyway.
func (e *explainer) brokenByFault(a Attempt) bool {
	if a.Outcome == Refused {
		return slices.ContainsFunc(a.Faults, func(f types.FaultRequest) bool { return f.Reset })
	}
	if a.Outcome != Silent || len(a.Faults) == 0 {
		return false
	}
	return e.fails(a) || slices.ContainsFunc(a.Faults, func(f types.FaultRequest) bool { return f.Cut || f.Loss == 1 })
}

// explainFaults adds a step only if the connection meets a fault.
func (e *explainer) explainFaults() {
	if i := slices.IndexFunc(e.Attempts, e.brokenByFault); i >= 0 {
		a := e.Attempts[i]
		effect := "does not answer"
		if a.Outcome == Refused {
			effect = "refuses the connection"
		}
		e.fail(types.StepFault, fmt.Sprintf("%s %s because of the fault %s%s", a, effect, a.faults(), e.othersWork()), faultRemedy)
		return
	}
	if i := slices.IndexFunc(e.Attempts, func(a Attempt) bool { return len(a.Faults) > 0 }); i >= 0 {
		a := e.Attempts[i]
		e.warn(types.StepFault, fmt.Sprintf("packets to %s are affected by the fault %s", a, a.faults()), faultRemedy)
	}
}

func (a Attempt) faults() string { return list(texts(a.Faults)) }
