package containers

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model"
)

// RemoveLink implements apiserver.StoredContainers.
func (s *Store) RemoveLink(id, alias string) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	hc := *c.rec.HostConfig
	i := slices.IndexFunc(hc.Links, func(l string) bool { _, a := model.SplitLink(l); return a == alias })
	if i < 0 {
		return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("container %s has no link %s", c.rec.Name, alias))
	}
	hc.Links = slices.Delete(slices.Clone(hc.Links), i, i+1)
	c.rec.HostConfig = &hc
	return c.commitLocked()
}

// linkNames returns the names in links, with the containers that they refer to.
func linkNames(links []string) map[string]string {
	names := make(map[string]string, len(links))
	for _, l := range links {
		name, alias := model.SplitLink(l)
		names[alias] = name
	}
	return names
}

// links returns the environment variables and the lines of /etc/hosts for a container's
// links on the default network, which has no DNS names. The linked containers must run.
func (s *Store) links(rec *record) (env, hosts []string, err error) {
	if rec.HostConfig.NetworkMode != network.NetworkBridge {
		return nil, nil, nil // on other networks the resolver knows the links
	}
	for _, l := range rec.HostConfig.Links {
		name, alias := model.SplitLink(l)
		c := s.named(name)
		if c == nil {
			return nil, nil, cerrdefs.ErrNotFound.WithMessage("could not get container for " + name + ": No such container: " + name)
		}
		to, t := c.snapshot()
		var networks []model.ContainerNetwork
		if t != nil {
			networks = t.Networks()
		}
		if len(networks) == 0 {
			return nil, nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("Cannot link to a non running container: /%s AS /%s/%s", to.Name, rec.Name, alias))
		}
		addr := networks[0].Addr.Addr().String()
		hosts = append(hosts, strings.Join(slices.Compact([]string{addr, alias, to.ID[:12], to.Name}), " "))
		env = append(env, linkEnv(alias, rec.Name, to, addr)...)
	}
	return env, hosts, nil
}

// linkEnv returns the environment variables that describe a linked container.
func linkEnv(alias, parent string, to *record, addr string) []string {
	prefix := strings.ToUpper(strings.NewReplacer("-", "_", ".", "_").Replace(alias))
	env := []string{prefix + "_NAME=/" + parent + "/" + alias}
	ports := make([]string, 0, len(to.Config.ExposedPorts))
	for p := range to.Config.ExposedPorts {
		ports = append(ports, p.String())
	}
	slices.SortFunc(ports, func(a, b string) int {
		x, _ := strconv.Atoi(strings.Split(a, "/")[0])
		y, _ := strconv.Atoi(strings.Split(b, "/")[0])
		return x - y
	})
	for i, p := range ports {
		number, protocol, _ := strings.Cut(p, "/")
		url := protocol + "://" + addr + ":" + number
		if i == 0 {
			env = append(env, prefix+"_PORT="+url)
		}
		name := prefix + "_PORT_" + number + "_" + strings.ToUpper(protocol)
		env = append(env, name+"="+url, name+"_ADDR="+addr, name+"_PORT="+number, name+"_PROTO="+protocol)
	}
	for _, kv := range to.Config.Env {
		if name, _, _ := strings.Cut(kv, "="); name != "PATH" && name != "HOME" && name != "HOSTNAME" {
			env = append(env, prefix+"_ENV_"+kv)
		}
	}
	return env
}
