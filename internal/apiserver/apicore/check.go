package apicore

import (
	"cmp"
	"context"
	"net/http"
	"net/netip"
	"regexp"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// Limits of a check's ends, in bytes. A host may end with a dot.
const (
	maxCheckFrom = 255
	maxCheckHost = 254
)

var (
	checkFromRE = regexp.MustCompile(`^[!-~]*$`)
	checkHostRE = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.-]*$`)
)

// CheckRoute serves /ovnd/check. check gets only requests that have passed [ValidCheck].
func CheckRoute(check func(context.Context, types.CheckRequest) (types.CheckResponse, error)) router.Route {
	return router.NewPostRoute("/ovnd/check", func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.CheckRequest
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		req.Protocol = cmp.Or(req.Protocol, "tcp")
		if err := ValidCheck(req); err != nil {
			return err
		}
		answer, err := check(ctx, req)
		if err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, answer)
	})
}

// ValidCheck returns an error if a field of the request is malformed. The protocol must not be empty.
func ValidCheck(req types.CheckRequest) error {
	addr, err := netip.ParseAddr(req.Host)
	switch {
	case len(req.From) > maxCheckFrom, !checkFromRE.MatchString(req.From):
		return Invalid("invalid source %.64q: want a service, a task or a container", req.From)
	case addr.Zone() != "", len(req.Host) > maxCheckHost, err != nil && !checkHostRE.MatchString(req.Host):
		return Invalid("invalid destination %.64q: want a DNS name or an IP address", req.Host)
	case req.Port == 0:
		return Invalid("invalid port: want 1 to 65535")
	case req.Protocol != "tcp" && req.Protocol != "udp":
		return Invalid("invalid protocol %.64q: want tcp or udp", req.Protocol)
	}
	return nil
}
