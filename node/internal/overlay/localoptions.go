package overlay

import (
	"fmt"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// CheckLocalNetwork returns an error for options of a new local network that ovnd does not
// support, and a warning for those that have no effect.
func CheckLocalNetwork(req *network.CreateRequest) (warning string, err error) {
	if _, err := dockerfields.LocalNetwork.Check(req, nil); err != nil {
		return "", invalidNetwork("%v", err)
	}
	if req.Scope != "" && req.Scope != ScopeLocal {
		return "", invalidNetwork("invalid scope %q: a network of driver bridge has scope local", req.Scope)
	}
	if err := label.CheckKeys(label.OnNetwork, req.Labels, nil); err != nil {
		return "", invalidNetwork("%v", err)
	}
	ignored, err := dockerfields.CheckBridge(req.Options, req.Internal)
	if err != nil {
		return "", invalidNetwork("%v", err)
	}
	if len(ignored) > 0 {
		warning = fmt.Sprintf("These options have no effect, because the machine has no bridge device for the network: %s", strings.Join(ignored, ", "))
	}
	return warning, nil
}

func invalidNetwork(format string, args ...any) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(format, args...))
}
