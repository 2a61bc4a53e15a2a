package cluster

import (
	"strings"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

const (
	// LabelWarnings is the engine label in which a node reports its health warnings, one a line.
	LabelWarnings = model.LabelWarnings
	// maxWarningsLen limits that label, in bytes.
	maxWarningsLen = model.MaxWarningsLen
)

// setWarnings adds as many warnings to a node's labels as fit.
func setWarnings(labels map[string]string, warnings []string) {
	text := ""
	for _, w := range warnings {
		if len(text)+len(w) < maxWarningsLen {
			text += w + "\n"
		}
	}
	if text != "" {
		labels[LabelWarnings] = strings.TrimSuffix(text, "\n")
	}
}

// Warnings returns the health warnings that a node has reported to the managers, without control
// characters.
func Warnings(node swarm.Node) []string { return model.NodeWarnings(node) }
