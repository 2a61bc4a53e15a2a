package build

import (
	"maps"
	"slices"
	"strings"

	"github.com/moby/buildkit/solver/pb"
	apicapspb "github.com/moby/buildkit/util/apicaps/pb"
)

// known are the features of BuildKit's operations that ovnd has, or that checkOp refuses with a remedy. The frontend uses no
// others where it has a choice, and newGraph refuses them, so that none is ignored in silence.
const known = `
	source.image source.image.resolvemode source.local source.local.unique source.local.sessionid source.local.includepatterns
	source.local.followpaths source.local.excludepatterns source.local.sharedkeyhint source.local.differ
	source.http source.http.checksum
	exec.meta.base exec.meta.network exec.meta.proxyenv exec.meta.security exec.meta.setsdefaultpath exec.meta.ulimit exec.meta.cdi
	exec.meta.removemountstubs.recursive exec.meta.linux.resources exec.secretenv
	exec.mount.bind exec.mount.bind.readwrite-nooutput exec.mount.cache exec.mount.cache.sharing exec.mount.cache.content exec.mount.selector
	exec.mount.tmpfs exec.mount.tmpfs.size exec.mount.secret exec.mount.ssh
	file.base file.copy.includeexcludepatterns file.copy.requiredpaths file.copy.alwaysreplaceexistingdestpaths file.copy.modestring
	constraints platform meta.ignorecache meta.description meta.exportcache mergeop`

func isKnown(capability string) bool { return slices.Contains(strings.Fields(known), capability) }

func capabilities() []*apicapspb.APICap {
	return slices.DeleteFunc(pb.Caps.All(), func(c *apicapspb.APICap) bool { return !isKnown(c.ID) })
}

// checkCapabilities refuses an operation that needs an unknown feature.
func checkCapabilities(meta *pb.OpMetadata) error {
	for _, capability := range slices.Sorted(maps.Keys(meta.GetCaps())) {
		if !isKnown(capability) {
			return refuse("ovnd lacks BuildKit's feature %s, which this step needs", capability)
		}
	}
	return nil
}
