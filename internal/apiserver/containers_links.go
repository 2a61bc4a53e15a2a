package apiserver

import (
	"slices"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
)

// A containerLink is a link on the default network, by Docker's names.
type containerLink struct {
	target string // the linked container: /db
	name   string // the further name that the link gives it: /web/sql
}

// defaultLinks returns the links that a container has on the default network. all are the
// node's containers.
func defaultLinks(c model.Container, all []model.Container) (links []containerLink) {
	if c.Stored == nil || c.Stored.HostConfig.NetworkMode != network.NetworkBridge {
		return nil
	}
	for _, l := range c.Stored.HostConfig.Links {
		name, alias := model.SplitLink(l)
		if target, err := remote.FindContainer(all, name); err == nil { // name may be an ID
			name = target.Name
		}
		links = append(links, containerLink{target: "/" + name, name: "/" + c.Name + "/" + alias})
	}
	return links
}

// linkNames returns the further names that containers have by links, by their own names.
func linkNames(all []model.Container) map[string][]string {
	names := make(map[string][]string)
	for _, c := range all {
		for _, l := range defaultLinks(c, all) {
			names[l.target] = append(names[l.target], l.name)
		}
	}
	for _, list := range names {
		slices.Sort(list)
	}
	return names
}

// inspectLinks returns HostConfig.Links as `docker inspect` shows it.
func (a *containerAPI) inspectLinks(c model.Container) []string {
	if c.Stored == nil || len(c.Stored.HostConfig.Links) == 0 {
		return nil
	}
	var shown []string
	for _, l := range defaultLinks(c, a.backend.Containers()) {
		shown = append(shown, l.target+":"+l.name)
	}
	if shown == nil {
		return c.Stored.HostConfig.Links // of another network
	}
	return shown
}
