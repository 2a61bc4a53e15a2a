package netplugin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
)

// The relevant parts of netavark's types: see netavark's src/network/types.rs.
type (
	netavarkNetwork struct {
		Name    string            `json:"name"`
		Options map[string]string `json:"options"`
	}
	netavarkCall struct {
		ContainerID   string          `json:"container_id"`
		ContainerName string          `json:"container_name"`
		Network       netavarkNetwork `json:"network"`
		Options       struct {
			Aliases   []string     `json:"aliases"`
			Interface string       `json:"interface_name"`
			StaticIPs []netip.Addr `json:"static_ips"`
		} `json:"network_options"`
	}
	netavarkStatus struct {
		DNSServers    []netip.Addr                 `json:"dns_server_ips"`
		SearchDomains []string                     `json:"dns_search_domains"`
		Interfaces    map[string]netavarkInterface `json:"interfaces"`
	}
	netavarkInterface struct {
		MAC     string            `json:"mac_address"`
		Subnets []netavarkAddress `json:"subnets"`
	}
	netavarkAddress struct {
		Address netip.Prefix `json:"ipnet"`
	}
)

// networkOption selects ovnd's network if the engine's network has another name.
const networkOption = "network"

// Netavark answers one call of netavark's plugin API. args are the command's arguments.
func Netavark(ctx context.Context, c Connector, version string, args []string, in io.Reader, out io.Writer) error {
	answer, err := netavark(ctx, c, version, args, in)
	if err != nil {
		answer = map[string]string{"error": err.Error()}
	}
	return errors.Join(err, json.NewEncoder(out).Encode(answer))
}

func netavark(ctx context.Context, c Connector, version string, args []string, in io.Reader) (answer any, err error) {
	if len(args) == 0 || args[0] == "info" {
		return map[string]string{"version": version, "api_version": "1.0.0"}, nil
	}
	if args[0] == "create" {
		return netavarkCreate(in)
	}
	if len(args) != 2 || args[0] != "setup" && args[0] != "teardown" {
		return nil, fmt.Errorf("arguments %q: want create, setup NETNS, teardown NETNS or info", args)
	}
	var call netavarkCall
	if err := json.NewDecoder(in).Decode(&call); err != nil {
		return nil, fmt.Errorf("read the container's options: %w", err)
	}
	id := EndpointID(call.ContainerID, call.Options.Interface)
	if args[0] == "teardown" {
		return struct{}{}, c.Disconnect(ctx, id)
	}
	r := Request{
		ID: id, Network: call.Network.ovnd(), Netns: args[1], Device: call.Options.Interface,
		Name: call.ContainerName, Aliases: call.Options.Aliases,
	}
	switch len(call.Options.StaticIPs) {
	case 0:
	case 1:
		r.IP = call.Options.StaticIPs[0]
	default:
		return nil, fmt.Errorf("%d addresses given: an endpoint can have only one", len(call.Options.StaticIPs))
	}
	ep, err := c.Connect(ctx, r)
	if err != nil {
		return nil, err
	}
	return netavarkStatus{
		DNSServers: []netip.Addr{ep.Resolver}, SearchDomains: []string{},
		Interfaces: map[string]netavarkInterface{call.Options.Interface: {
			MAC: ep.MAC.String(), Subnets: []netavarkAddress{{ep.Addr}},
		}},
	}, nil
}

// ovnd returns the name of ovnd's network.
func (n netavarkNetwork) ovnd() string {
	if name := n.Options[networkOption]; name != "" {
		return name
	}
	return n.Name
}

// netavarkCreate returns the network as Podman stores it. The addresses come from the
// swarm.
func netavarkCreate(in io.Reader) (any, error) {
	var network map[string]any
	if err := json.NewDecoder(in).Decode(&network); err != nil {
		return nil, fmt.Errorf("read the network: %w", err)
	}
	if subnets, _ := network["subnets"].([]any); len(subnets) > 0 {
		return nil, errors.New("leave out --subnet: the addresses come from ovnd's network")
	}
	network["dns_enabled"] = false // disables aardvark-dns: the container uses ovnd's resolver
	return network, nil
}
