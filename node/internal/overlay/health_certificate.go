package overlay

import (
	"strings"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// checkCertificate reports certificates that are not valid at this machine's time or at the managers'. It
// returns whether it has found one: that explains why no manager answers.
func (h *health) checkCertificate() bool {
	cause, remedy := h.overlay.Swarm.CertificateProblem()
	if err := h.overlay.Swarm.ManagerError(); cause == "" && isAboutDates(err) {
		cause = "This node and its managers disagree about the time: this machine's clock shows " + time.Now().UTC().Format("2006-01-02 15:04 UTC")
		remedy = `Set the clock that is wrong. If both are right, the manager's certificate has expired: "ovnd down" and "ovnd up" there renew it`
	}
	if cause != "" {
		h.add(types.WarnCertificate, types.LevelError, cause, remedy)
	}
	return cause != ""
}

// isAboutDates reports whether one end of a TLS connection has refused the dates of the other's certificate.
// gRPC passes on only the text.
func isAboutDates(err error) bool {
	if err == nil {
		return false
	}
	return strings.Contains(err.Error(), "tls: expired certificate") || strings.Contains(err.Error(), "has expired or is not yet valid")
}
