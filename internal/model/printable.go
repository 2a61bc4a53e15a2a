package model

import (
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/text/printable"
)

// MakeNodePrintable removes control characters from what a node says about itself. Its warnings and its
// certificate keep their lines.
func MakeNodePrintable(n *swarm.Node) {
	d := &n.Description
	trustRoot, warnings := d.TLSInfo.TrustRoot, d.Engine.Labels[LabelWarnings]
	printable.Fields(d)
	printable.Fields(&n.Status)
	d.TLSInfo.TrustRoot = printable.Lines(trustRoot)
	if warnings != "" {
		d.Engine.Labels[LabelWarnings] = printable.Lines(warnings)
	}
}
