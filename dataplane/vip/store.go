package vip

import "github.com/ovnd/ovnd/internal/flow/flowfile"

// savedStates are the bits of a flow's state that the flow file has.
const savedStates = finOut | finIn | reset | exact | replied

// A store saves the flows of all tables. Without a file it does nothing.
type store struct{ *flowfile.File }

func (s store) add(f *flow) {
	if s.File != nil {
		s.Add(f, f.saved())
	}
}

func (s store) update(f *flow) { s.Update(f, f.savedState) }
func (s store) remove(f *flow) { s.Remove(f) }

func (f *flow) savedState() uint8 { return uint8(f.state.Load() & savedStates) }

// saved returns the content of f's slot.
func (f *flow) saved() flowfile.Flow {
	return flowfile.Flow{
		Owner: f.table.endpoint, Protocol: f.outKey.Protocol, State: f.savedState(), ISN: f.isn, ToVIP: f.backend != nil,
		Client: f.outKey.Local(), Service: f.outKey.Remote(), Backend: f.inKey.Remote().Addr(), SourcePort: f.inKey.LocalPort,
	}
}

// File returns the file of [Tables.Persist], or nil.
func (a *Tables) File() *flowfile.File { return a.store.File }
