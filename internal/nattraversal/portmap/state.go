package portmap

import (
	"context"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
)

// maxRecords limits the mappings that are remembered for removal. The oldest is forgotten.
const maxRecords = 8

// savedState is the content of [Config.StateFile].
type savedState struct {
	// Nonce identifies the owner of PCP mappings. With another one the router refuses the port
	// until the lease ends (RFC 6887 section 11.3).
	Nonce   []byte   `json:"nonce"`
	Records []record `json:"mappings"`
}

// A record is a mapping that a router may have. Some routers keep mappings for ever.
type record struct {
	Gateway  netip.Addr     `json:"gateway"`
	Internal netip.AddrPort `json:"internal"`
	External netip.AddrPort `json:"external"`
	By       string         `json:"by"`
}

func (p path) record(m Mapping) record {
	return record{Gateway: p.gateway, Internal: p.internal(), External: m.External, By: m.By}
}

// load reads the state of the last run, if there is any.
func (k *keeper) load() {
	if k.cfg.StateFile == "" {
		return
	}
	var s savedState
	if err := jsonfile.Load(k.cfg.StateFile, &s); err != nil {
		k.log.Warn("cannot load the port mappings of the last run: the router may keep them", "file", k.cfg.StateFile, "error", err)
		return
	}
	if len(s.Nonce) == len(k.nonce) {
		k.nonce, k.nonceSaved = [12]byte(s.Nonce), true
	}
	k.records = s.Records[max(len(s.Records)-maxRecords, 0):]
}

// save replaces the state file.
func (k *keeper) save() {
	if k.cfg.StateFile == "" {
		return
	}
	err := jsonfile.SaveCache(k.cfg.StateFile, savedState{Nonce: k.nonce[:], Records: k.records})
	if err != nil {
		k.log.Warn("cannot save the port mappings: after a crash the router may keep them", "error", err)
	}
	k.nonceSaved = err == nil
}

// addRecord remembers a mapping. It replaces the record of the same port of that router.
func (k *keeper) addRecord(r record) {
	if slices.Contains(k.records, r) {
		return
	}
	k.records = slices.DeleteFunc(k.records, func(old record) bool {
		return old.Gateway == r.Gateway && old.Internal == r.Internal && old.External.Port() == r.External.Port()
	})
	k.records = append(k.records[max(len(k.records)+1-maxRecords, 0):], r)
	k.save()
}

// preferredPort returns the external port to ask for: the one that the router last gave.
func (k *keeper) preferredPort(p path) uint16 {
	for _, r := range slices.Backward(k.records) {
		if r.Gateway == p.gateway && r.Internal == p.internal() {
			return r.External.Port()
		}
	}
	return p.port
}

// removeLeftovers removes all recorded mappings from the gateway of p, except the current one.
func (k *keeper) removeLeftovers(ctx context.Context, p path) {
	before := len(k.records)
	k.records = slices.DeleteFunc(k.records, func(r record) bool {
		current := k.by != nil && r == p.record(k.mapping)
		return r.Gateway == p.gateway && !current && k.removeLeftover(ctx, p, r)
	})
	if len(k.records) != before {
		k.save()
	}
}

// removeLeftover removes a mapping, and reports whether its record is no longer needed.
func (k *keeper) removeLeftover(ctx context.Context, p path, r record) (done bool) {
	if r.By == nameUPnP {
		done, err := (&upnp{path: p}).removeLeftover(ctx, r)
		if err != nil {
			k.log.Debug("the router may keep an earlier mapping", "external", r.External, "error", err)
		}
		return done
	}
	// The other protocols know a mapping by its internal address and port, which only that address
	// can name. Their leases end in any case.
	reused := k.by != nil && r.Internal.Port() == p.port
	if r.Internal.Addr() != p.local || reused {
		return true
	}
	p.port = r.Internal.Port()
	for _, m := range k.mappers(p) {
		if m.name() == r.By {
			_ = m.unmap(ctx, r.External)
		}
	}
	return true
}
