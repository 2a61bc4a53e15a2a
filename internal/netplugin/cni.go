package netplugin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"
)

// A cniConfig is the part of a network's configuration that is for the plugin.
type cniConfig struct {
	types.PluginConf
	Network string `json:"network"` // ovnd's network; empty: the one with the configuration's name
	Runtime struct {
		Aliases map[string][]string `json:"aliases"` // by network; from Podman
		IPs     []string            `json:"ips"`
	} `json:"runtimeConfig"`
}

// cniArgs are the relevant fields of CNI_ARGS. Podman sends the container's name there,
// nerdctl only its host name.
type cniArgs struct {
	types.CommonArgs
	IP                        types.UnmarshallableString
	K8S_POD_NAME              types.UnmarshallableString //nolint:revive // must be equal to the argument's name
	NERDCTL_CNI_DHCP_HOSTNAME types.UnmarshallableString //nolint:revive // the same
}

// containerdTasks is the directory where containerd keeps the OCI configurations of running
// containers. The plugin runs in containerd's mount namespace.
const containerdTasks = "/run/containerd/io.containerd.runtime.v2.task"

// CNI answers one call of CNI, version 1.0 or earlier: see
// https://www.cni.dev/docs/spec. The arguments are environment variables and standard
// input.
func CNI(ctx context.Context, c Connector) error {
	err := skel.PluginMainFuncsWithError(skel.CNIFuncs{
		Add:   func(args *skel.CmdArgs) error { return cniAdd(ctx, c, args) },
		Del:   func(args *skel.CmdArgs) error { return c.Disconnect(ctx, EndpointID(args.ContainerID, args.IfName)) },
		Check: func(*skel.CmdArgs) error { return nil },
	}, version.VersionsStartingFrom("0.3.1"), "ovnd's CNI plugin")
	if err == nil {
		return nil
	}
	return errors.Join(err, err.Print())
}

func cniAdd(ctx context.Context, c Connector, args *skel.CmdArgs) error {
	var conf cniConfig
	if err := json.Unmarshal(args.StdinData, &conf); err != nil {
		return types.NewError(types.ErrDecodingFailure, "network configuration: "+err.Error(), "")
	}
	r, err := conf.request(args)
	if err != nil {
		return types.NewError(types.ErrInvalidNetworkConfig, err.Error(), "")
	}
	ep, err := c.Connect(ctx, r)
	if err != nil {
		return err
	}
	index := 0
	result := &types100.Result{
		CNIVersion: types100.ImplementedSpecVersion,
		Interfaces: []*types100.Interface{{Name: args.IfName, Mac: ep.MAC.String(), Sandbox: args.Netns}},
		IPs: []*types100.IPConfig{{Interface: &index, Address: net.IPNet{
			IP: ep.Addr.Addr().AsSlice(), Mask: net.CIDRMask(ep.Addr.Bits(), ep.Addr.Addr().BitLen()),
		}}},
		DNS: types.DNS{Nameservers: []string{ep.Resolver.String()}},
	}
	return types.PrintResult(result, conf.CNIVersion)
}

func (conf *cniConfig) request(args *skel.CmdArgs) (Request, error) {
	r := Request{
		ID: EndpointID(args.ContainerID, args.IfName), Network: conf.Network,
		Netns: args.Netns, Device: args.IfName, Aliases: conf.Runtime.Aliases[conf.Name],
	}
	if r.Network == "" {
		r.Network = conf.Name
	}
	var more cniArgs
	if err := types.LoadArgs(args.Args, &more); err != nil {
		return r, fmt.Errorf("CNI_ARGS: %w", err)
	}
	r.Name = cmp.Or(string(more.K8S_POD_NAME), nerdctlName(containerdTasks, args.ContainerID), string(more.NERDCTL_CNI_DHCP_HOSTNAME))
	ips := conf.Runtime.IPs
	if len(ips) == 0 && more.IP != "" {
		ips = []string{string(more.IP)}
	}
	switch len(ips) {
	case 0:
		return r, nil
	case 1:
		address, _, _ := strings.Cut(ips[0], "/")
		var err error
		r.IP, err = netip.ParseAddr(address)
		return r, err
	}
	return r, fmt.Errorf("%d addresses given: an endpoint can have only one", len(ips))
}

// nerdctlName returns the name of a container that nerdctl has made, "" for any other
// one. For nerdctl, a container's ID in CNI is NAMESPACE-ID.
func nerdctlName(tasks, container string) string {
	namespace, id, ok := strings.CutLast(container, "-")
	if !ok {
		return ""
	}
	b, err := os.ReadFile(filepath.Join(tasks, namespace, id, "config.json"))
	if err != nil {
		return "" // another engine's
	}
	var spec struct{ Annotations map[string]string }
	_ = json.Unmarshal(b, &spec) // without a name the host name serves
	return spec.Annotations["nerdctl/name"]
}
