package discovery

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// The NetworkDB tables of libnetwork. Entries are keyed by endpoint ID.
const (
	endpointTable = "endpoint_table"     // records.EndpointRecord
	peerTable     = "overlay_peer_table" // records.PeerRecord
)

// startingTable is ovnd's own table of the names of pending endpoints, which are
// starting or unhealthy: records.EndpointRecord by endpoint ID. In endpointTable
// Docker's nodes would resolve them.
const startingTable = "ovnd_starting_table"

// Limits for one record. Gossip sends records of up to 1,400 bytes, a bulk sync also
// longer ones.
const (
	maxRecord     = 16 << 10                // bytes
	maxNameRecord = maxRecord + 16*maxPorts // bytes of an endpoint record, which has the ports
	maxString     = 255                     // bytes in one name or ID
	maxAliases    = 128                     // names in one list
	maxPorts      = directory.MaxPorts      // published by one service
)

// A locationRecord is an entry of the peer table: where an endpoint is.
type locationRecord struct {
	raw    []byte // the record as it came
	cached bool   // remembered from the last run, not confirmed by gossip yet
	addr   netip.Addr
	mac    encap.MAC
	vtep   netip.Addr
	claim  *signedClaim // on an encrypted network: its owner and signature

	namesClients bool
}

// A nameRecord is an entry of the endpoint table: names and service of an endpoint.
type nameRecord struct {
	raw    []byte // the record as it came
	cached bool   // remembered from the last run, not confirmed by gossip yet
	ep     directory.Endpoint
}

// unmarshalPeer reads an entry of the peer table.
func unmarshalPeer(b []byte) (*records.PeerRecord, error) {
	if len(b) > maxRecord {
		return nil, fmt.Errorf("peer record is too large: %d bytes", len(b))
	}
	r := new(records.PeerRecord)
	if err := proto.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("peer record: %w", err)
	}
	return r, nil
}

// parseLocationRecord checks the location in a peer record, which was decoded from b. The
// result keeps b.
func parseLocationRecord(r *records.PeerRecord, b []byte) (*locationRecord, error) {
	prefix, err := netip.ParsePrefix(r.EndpointIp)
	if err != nil {
		return nil, fmt.Errorf("peer record: endpoint address: %w", err)
	}
	p := &locationRecord{raw: b, addr: prefix.Addr().Unmap(), namesClients: r.NamesClients}
	if !isHost(p.addr) {
		return nil, fmt.Errorf("peer record: %s is not the address of one endpoint", p.addr)
	}
	if p.mac, err = directory.ParseUnicastMAC(r.EndpointMac); err != nil {
		return nil, fmt.Errorf("peer record: %w", err)
	}
	if p.vtep, err = netip.ParseAddr(r.TunnelEndpointIp); err != nil {
		return nil, fmt.Errorf("peer record: VTEP: %w", err)
	}
	p.vtep = p.vtep.Unmap()
	if !isHost(p.vtep) {
		return nil, fmt.Errorf("peer record: VTEP %s is not the address of one node", p.vtep)
	}
	return p, nil
}

// isHost reports whether a can be the address of one interface.
func isHost(a netip.Addr) bool {
	return a.IsValid() && !a.IsUnspecified() && !a.IsMulticast() && a.Zone() == "" &&
		a != netip.AddrFrom4([4]byte{255, 255, 255, 255})
}

// marshalLocation encodes the peer record of a local endpoint. bits is the prefix length
// of its subnet.
func marshalLocation(ep *directory.Endpoint, bits int) ([]byte, error) {
	return proto.Marshal(&records.PeerRecord{
		EndpointIp:       prefixOf(ep.Addr, bits),
		EndpointMac:      ep.MAC.String(),
		TunnelEndpointIp: ep.VTEP.String(),
		NamesClients:     ep.NamesClients,
	})
}

// prefixOf returns an address with the prefix length of its subnet.
func prefixOf(addr netip.Addr, bits int) string { return netip.PrefixFrom(addr, bits).String() }

// parseNameRecord parses and checks an entry of the endpoint table. The result refers
// to b.
func parseNameRecord(b []byte) (*nameRecord, error) {
	if len(b) > maxNameRecord {
		return nil, fmt.Errorf("endpoint record is too large: %d bytes", len(b))
	}
	var r records.EndpointRecord
	if err := proto.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("endpoint record: %w", err)
	}
	addr, err := netip.ParseAddr(r.EndpointIp)
	if err != nil {
		return nil, fmt.Errorf("endpoint record: address: %w", err)
	}
	if r.Name == "" {
		return nil, errors.New("endpoint record has no name")
	}
	if err := checkNames(r.Name, r.ServiceId, r.ServiceName, r.Hostname); err != nil {
		return nil, err
	}
	for _, list := range [][]string{r.Aliases, r.TaskAliases} {
		if len(list) > maxAliases {
			return nil, fmt.Errorf("endpoint record has too many aliases: %d", len(list))
		}
		if err := checkNames(list...); err != nil {
			return nil, err
		}
	}
	ports, err := parsePorts(r.IngressPorts)
	if err != nil {
		return nil, err
	}
	view, err := parseView(r.Gateway, r.Subnets)
	if err != nil {
		return nil, err
	}
	// Docker writes "<nil>" where a service has no address of its own.
	vip, _ := netip.ParseAddr(r.VirtualIp)
	vip = vip.Unmap()
	if !isHost(vip) {
		vip = netip.Addr{}
	}
	return &nameRecord{raw: b, ep: directory.Endpoint{
		Name:        r.Name,
		Addr:        addr.Unmap(),
		ServiceID:   r.ServiceId,
		ServiceName: r.ServiceName,
		VIP:         vip,
		Aliases:     r.Aliases,
		TaskAliases: r.TaskAliases,
		Disabled:    r.ServiceDisabled,
		Way:         wayOf(r.VipWay),
		Replaces:    r.Replaces,
		Balance:     directory.Balance(r.Balance),
		Ports:       ports,
		Naming:      directory.Naming(r.Naming),
		Hostname:    r.Hostname,
		SpecVersion: r.SpecVersion,
		View:        view,

		ClientAddress:    directory.ClientAddress(r.ClientAddress),
		PendingProtocols: directory.Protocols(r.PendingProtocols),
	}}, nil
}

// parsePorts checks the published ports of a record.
func parsePorts(in []*records.PortConfig) (ports []directory.Port, err error) {
	if len(in) > maxPorts {
		return nil, fmt.Errorf("endpoint record has too many ports: %d", len(in))
	}
	ports = slices.Grow(ports, len(in))
	for _, p := range in {
		if err := checkNames(p.Name); err != nil {
			return nil, err
		}
		if p.Protocol < records.PortConfig_TCP || p.Protocol > records.PortConfig_SCTP {
			return nil, fmt.Errorf("endpoint record has a port with the unknown protocol %d", p.Protocol)
		}
		if p.TargetPort == 0 || p.TargetPort > math.MaxUint16 || p.PublishedPort == 0 || p.PublishedPort > math.MaxUint16 {
			return nil, fmt.Errorf("endpoint record has an invalid port: target %d, published %d", p.TargetPort, p.PublishedPort)
		}
		ports = append(ports, directory.Port{
			Name:      p.Name,
			Protocol:  directory.Protocol(p.Protocol),
			Target:    uint16(p.TargetPort),
			Published: uint16(p.PublishedPort),
		})
	}
	return ports, nil
}

// parseView decodes the gateway and the subnets of a record. Both may be empty.
func parseView(gateway []byte, subnets [][]byte) (v clientaddr.View, err error) {
	if len(gateway) > 0 {
		if v.Gateway.UnmarshalBinary(gateway) != nil || !v.Gateway.IsValid() {
			return v, fmt.Errorf("endpoint record has an invalid gateway of %d bytes", len(gateway))
		}
	}
	for _, b := range subnets {
		var subnet netip.Prefix
		if subnet.UnmarshalBinary(b) != nil || !subnet.IsValid() {
			return v, fmt.Errorf("endpoint record has an invalid subnet of %d bytes", len(b))
		}
		v.Subnets = append(v.Subnets, subnet)
	}
	return v, nil
}

// wayOf returns how connections to the VIP are carried. An unknown value, from a later
// version, means the default.
func wayOf(w records.EndpointRecord_VIPWay) directory.Way {
	if w < records.EndpointRecord_DEFAULT || w > records.EndpointRecord_DIRECT {
		return directory.DefaultWay
	}
	return directory.Way(w)
}

// checkNames returns an error for names that cannot be printed or logged safely. The
// resolver checks whether they are domain names.
func checkNames(names ...string) error {
	for _, s := range names {
		if len(s) > maxString {
			return fmt.Errorf("endpoint record has a name that is too long: %d bytes", len(s))
		}
		if strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) || unicode.IsSpace(r) }) {
			return fmt.Errorf("endpoint record has a name with spaces or control characters: %q", s)
		}
	}
	return nil
}

// marshalNames encodes the endpoint record of a local endpoint.
func marshalNames(ep *directory.Endpoint) ([]byte, error) {
	r := &records.EndpointRecord{
		Name:            ep.Name,
		ServiceName:     ep.ServiceName,
		ServiceId:       ep.ServiceID,
		EndpointIp:      ep.Addr.String(),
		Aliases:         ep.Aliases,
		TaskAliases:     ep.TaskAliases,
		ServiceDisabled: ep.Disabled,
		VipWay:          records.EndpointRecord_VIPWay(ep.Way),
		Replaces:        ep.Replaces,
		Balance:         uint32(ep.Balance),
		ClientAddress:   uint32(ep.ClientAddress),
		Naming:          uint32(ep.Naming),
		Hostname:        ep.Hostname,
		SpecVersion:     ep.SpecVersion,

		PendingProtocols: uint32(ep.PendingProtocols),
	}
	if ep.VIP.IsValid() {
		r.VirtualIp = ep.VIP.String()
	}
	if ep.View.Gateway.IsValid() {
		r.Gateway, _ = ep.View.Gateway.MarshalBinary() // it never fails
	}
	for _, subnet := range ep.View.Subnets {
		b, _ := subnet.MarshalBinary() // the same
		r.Subnets = append(r.Subnets, b)
	}
	for _, p := range ep.Ports {
		r.IngressPorts = append(r.IngressPorts, &records.PortConfig{
			Name:          p.Name,
			Protocol:      records.PortConfig_Protocol(p.Protocol),
			TargetPort:    uint32(p.Target),
			PublishedPort: uint32(p.Published),
		})
	}
	return proto.Marshal(r)
}

// withoutPorts returns an endpoint record of this node as that of a draining endpoint without ports.
func withoutPorts(record []byte) []byte {
	var r records.EndpointRecord
	_ = proto.Unmarshal(record, &r) // marshalNames has encoded it
	r.IngressPorts, r.ServiceDisabled = nil, true
	short, _ := proto.Marshal(&r) // the same
	return short
}
