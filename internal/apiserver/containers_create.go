package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/model"
)

// legacyCreate has the field for a container's MAC address that Docker used before API
// version 1.52: see legacyInspect.
type legacyCreate struct {
	MacAddress network.HardwareAddr
}

// create stores a container.
func (a *containerAPI) create(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	version := httputils.VersionFromContext(ctx)
	req, warnings, err := readCreate(r, version)
	if err != nil {
		return err
	}
	if err := checkCreate(req, version); err != nil {
		return err
	}
	if err := a.checkPlatform(req.Config.Image, r.Form.Get("platform")); err != nil {
		return err
	}
	id, more, err := a.stored.CreateContainer(ctx, *req)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusCreated, container.CreateResponse{ID: id, Warnings: append(append([]string{}, more...), warnings...)})
}

// checkPlatform returns an error of class not found if the node has an image only for
// another platform. Clients then pull the image for the platform that they want.
func (a *containerAPI) checkPlatform(name, platform string) error {
	wanted, err := wantedPlatform(platform)
	if err != nil || platform == "" {
		return err
	}
	img, err := a.images.Get(name)
	if err != nil {
		return nil //nolint:nilerr // CreateContainer reports a missing image
	}
	return checkRunsOn(wanted, name, img)
}

// readCreate reads the request and converts the fields of older clients to today's.
func readCreate(r *http.Request, version string) (*CreateContainer, []string, error) {
	if err := httputils.CheckForJSON(r); err != nil {
		return nil, nil, err
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, nil, invalid("invalid JSON: %w", err)
	}
	var in container.CreateRequest
	if err := json.Unmarshal(body, &in); err != nil {
		return nil, nil, invalid("invalid JSON: %w", err)
	}
	if in.Config == nil {
		return nil, nil, invalid("config cannot be empty in order to create a container")
	}
	req := &CreateContainer{Name: r.Form.Get("name"), Config: in.Config, HostConfig: in.HostConfig, Networks: map[string]*network.EndpointSettings{}}
	if req.HostConfig == nil {
		req.HostConfig = &container.HostConfig{}
	}
	if in.NetworkingConfig != nil {
		for name, settings := range in.NetworkingConfig.EndpointsConfig {
			if settings == nil {
				settings = &network.EndpointSettings{}
			}
			req.Networks[name] = settings
		}
	}
	if mode := &req.HostConfig.NetworkMode; *mode == "" || mode.IsDefault() {
		*mode = network.NetworkBridge
		if settings, ok := req.Networks[network.NetworkDefault]; ok {
			req.Networks[network.NetworkBridge] = settings
			delete(req.Networks, network.NetworkDefault)
		}
	}
	var warnings []string
	var legacy legacyCreate
	if json.Unmarshal(body, &legacy) == nil && len(legacy.MacAddress) > 0 {
		req.setMAC(legacy.MacAddress)
		if versions.GreaterThanOrEqualTo(version, "1.44") {
			warnings = append(warnings, "The container-wide MacAddress field is now deprecated. It should be specified in EndpointsConfig instead.")
		}
	}
	// The docker CLI sends values without an effect, which Docker does not keep.
	if p := req.HostConfig.PidsLimit; p != nil && *p <= 0 {
		req.HostConfig.PidsLimit = nil
	}
	if s := req.HostConfig.MemorySwappiness; s != nil && *s == -1 {
		req.HostConfig.MemorySwappiness = nil
	}
	for port, bindings := range req.HostConfig.PortBindings {
		if len(bindings) == 0 {
			req.HostConfig.PortBindings[port] = []network.PortBinding{{}}
		}
	}
	return req, warnings, nil
}

// setMAC sets the MAC address on the container's main network.
func (c *CreateContainer) setMAC(mac network.HardwareAddr) {
	name := string(c.HostConfig.NetworkMode)
	if name == network.NetworkBridge && c.Networks[name] == nil && len(c.Networks) > 0 {
		name = slices.Min(slices.Collect(maps.Keys(c.Networks))) // it is not on the default network
	}
	if c.Networks[name] == nil {
		c.Networks[name] = &network.EndpointSettings{}
	}
	if len(c.Networks[name].MacAddress) == 0 {
		c.Networks[name].MacAddress = mac
	}
}

// checkCreate makes the checks that do not depend on the node, with Docker's messages.
func checkCreate(req *CreateContainer, version string) error {
	for _, check := range []func(*CreateContainer) error{checkNetworkMode, checkHostConfig, checkConfig} {
		if err := check(req); err != nil {
			return err
		}
	}
	if len(req.Networks) > 1 && versions.LessThan(version, "1.44") {
		names := make([]string, 0, len(req.Networks))
		for name := range req.Networks {
			names = append(names, name)
		}
		slices.Sort(names)
		return invalid("Container cannot be created with multiple network endpoints: %s", strings.Join(names, ", "))
	}
	if versions.LessThan(version, "1.42") {
		return nil
	}
	for _, m := range req.HostConfig.Mounts {
		for _, o := range []struct {
			set  bool
			name string
			kind mount.Type
		}{
			{m.VolumeOptions != nil, "VolumeOptions", mount.TypeVolume},
			{m.BindOptions != nil, "BindOptions", mount.TypeBind},
			{m.TmpfsOptions != nil, "TmpfsOptions", mount.TypeTmpfs},
		} {
			if o.set && m.Type != o.kind {
				return invalid("%s must not be specified on mount type %q", o.name, m.Type)
			}
		}
	}
	return nil
}

func checkNetworkMode(req *CreateContainer) error {
	c, hc := req.Config, req.HostConfig
	conflict := func(what string) error { return invalid("conflicting options: %s", what) }
	switch {
	case hc.UTSMode.IsHost() && c.Hostname != "":
		return conflict("hostname and the UTS mode")
	case hc.NetworkMode == network.NetworkHost && len(hc.Links) > 0:
		return conflict("host type networking can't be used with links. This would result in undefined behavior")
	case hc.NetworkMode != "container" && !hc.NetworkMode.IsContainer():
		return nil
	case hc.NetworkMode.ConnectedContainer() == "":
		return invalid("invalid network mode: invalid container format container:<name|id>")
	case c.Hostname != "":
		return conflict("hostname and the network mode")
	case len(hc.Links) > 0:
		return conflict("container type network can't be used with links. This would result in undefined behavior")
	case len(hc.DNS) > 0:
		return conflict("dns and the network mode")
	case len(hc.ExtraHosts) > 0:
		return conflict("custom host-to-IP mapping and the network mode")
	case len(hc.PortBindings) > 0 || hc.PublishAllPorts:
		return conflict("port publishing and the container type network mode")
	case len(c.ExposedPorts) > 0:
		return conflict("port exposing and the container type network mode")
	}
	return nil
}

func checkHostConfig(req *CreateContainer) error {
	hc := req.HostConfig
	if hc.AutoRemove && !hc.RestartPolicy.IsNone() {
		return invalid("can't create 'AutoRemove' container with restart policy")
	}
	if err := container.ValidateRestartPolicy(hc.RestartPolicy); err != nil {
		return invalid("%w", err)
	}
	if !hc.Isolation.IsDefault() {
		return invalid("invalid isolation (%s): linux only supports 'default'", hc.Isolation)
	}
	for port, bindings := range hc.PortBindings {
		if !port.IsValid() || port.Num() == 0 {
			return invalid("invalid port specification: %q", port.String())
		}
		for _, b := range bindings {
			if b.HostPort == "" {
				continue
			}
			if _, err := network.ParsePortRange(b.HostPort); err != nil {
				return invalid("invalid port specification: %q", b.HostPort)
			}
		}
	}
	for _, h := range hc.ExtraHosts {
		name, addr, ok := strings.Cut(h, ":")
		if alternative, other, found := strings.Cut(h, "="); found {
			name, addr, ok = alternative, other, true
		}
		if !ok || name == "" || addr == "" {
			return invalid("bad format for add-host: %q", h)
		}
	}
	return nil
}

func checkConfig(req *CreateContainer) error {
	c := req.Config
	if c.StopSignal != "" {
		if _, err := parseSignal(c.StopSignal); err != nil {
			return err
		}
	}
	if c.WorkingDir != "" && !strings.HasPrefix(c.WorkingDir, "/") {
		return invalid("the working directory '%s' is invalid, it needs to be an absolute path", c.WorkingDir)
	}
	for _, env := range c.Env {
		if name, _, _ := strings.Cut(env, "="); name == "" || strings.ContainsRune(env, 0) {
			return invalid("invalid environment variable: %s", env)
		}
	}
	if h := c.Healthcheck; h != nil {
		if h.Retries < 0 {
			return invalid("Retries in Healthcheck cannot be negative")
		}
		for name, d := range map[string]int64{
			"Interval": int64(h.Interval), "Timeout": int64(h.Timeout), "StartPeriod": int64(h.StartPeriod), "StartInterval": int64(h.StartInterval),
		} {
			if d != 0 && d < int64(container.MinimumDuration) {
				return invalid("%s in Healthcheck cannot be less than %s", name, container.MinimumDuration)
			}
		}
	}
	for _, s := range slices.Concat(c.Entrypoint, c.Cmd) {
		if strings.ContainsRune(s, 0) {
			return invalid("%q has a zero byte, which a command cannot contain", s)
		}
	}
	return nil
}

// commit creates an image from a container.
func (a *containerAPI) commit(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	var config container.Config
	if err := httputils.ReadJSON(r, &config); err != nil {
		return err
	}
	c, err := a.find(r.Form.Get("container"))
	if err != nil {
		return err
	}
	name := imageRef(r.Form.Get("repo"), r.Form.Get("tag"))
	if name != "" {
		if _, err := parseNewName(name); err != nil {
			return err
		}
	}
	id, err := a.stored.CommitContainer(ctx, c.ID, CommitContainer{
		Repository: r.Form.Get("repo"), Tag: r.Form.Get("tag"), Author: r.Form.Get("author"), Comment: r.Form.Get("comment"),
		Changes: r.Form["changes"], Config: &config, Pause: httputils.BoolValueOrDefault(r, "pause", true),
	})
	if err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, "commit", map[string]string{"imageID": id, "imageRef": name}))
	return httputils.WriteJSON(w, http.StatusCreated, container.CommitResponse{ID: id})
}

func imageRef(repository, tag string) string {
	if repository == "" || tag == "" {
		return repository
	}
	return fmt.Sprintf("%s:%s", repository, tag)
}
