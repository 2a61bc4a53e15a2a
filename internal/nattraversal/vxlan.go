package nattraversal

import "time"

// A vxlanProbe finds out whether a native route that passes sealed datagrams passes VXLAN too. Hypervisors that use
// VXLAN themselves, such as VMware's with NSX, drop their guests' VXLAN by its header.
type vxlanProbe struct {
	route
	blocked       bool // plain networks are sealed
	sealedAnswers int  // to the native pings since the first unanswered probe
}

// isDropped reports whether the probes get no answer although sealed pings do. It needs the evidence of a detour.
func (v *vxlanProbe) isDropped(rtt time.Duration, now time.Time) bool {
	if v.lastAnswer.IsZero() {
		return v.silence(now) >= newSilence+rtt && v.sealedAnswers > newRelayAnswers
	}
	return v.silence(now) >= provenSilence+3*rtt && v.sealedAnswers > provenRelayAnswers
}

// probeVXLAN sends the probes that are due, and seals the peer's plain networks while these are dropped.
func (t *Traversal) probeVXLAN(p *peer, now time.Time) {
	n, v := p.native, &p.native.vxlan
	if !p.info.VXLANProbes {
		v.rest()
		t.setVXLANBlocked(p, false)
		return
	}
	if !n.works(now) && n.silence(now) > nativeRetry+2*n.rtt { // the whole route is silent
		v.rest()
	}
	if v.isDropped(n.rtt, now) {
		t.setVXLANBlocked(p, true)
	}
	interval := nativeInterval
	inDoubt := !v.blocked && v.silence(now) > 2*n.rtt
	if inDoubt {
		interval = nativeRetry
	}
	if now.Sub(v.lastPing) >= interval {
		if v.unansweredSince.IsZero() {
			v.sealedAnswers = 0
		}
		t.ping(p, &v.route, 0, now)
		if inDoubt && !n.lastPing.Equal(now) {
			t.ping(p, &n.route, 0, now)
		}
	}
	p.checkBy(v.lastPing.Add(interval))
	if !v.blocked && !v.unansweredSince.IsZero() {
		p.checkBy(v.lastPing.Add(nativeRetry + 2*n.rtt)) // for the answer
	}
}

func (t *Traversal) setVXLANBlocked(p *peer, blocked bool) {
	if p.native.vxlan.blocked == blocked {
		return
	}
	p.native.vxlan.blocked = blocked
	t.sw.SetVXLANBlocked(p.vtep, blocked)
	if blocked {
		t.cfg.Log.Warn("the path to a node drops VXLAN, but passes other UDP: its packets are sealed", "peer", p.vtep, "port", t.cfg.PeerPort)
	} else {
		t.cfg.Log.Info("VXLAN passes to a node again", "peer", p.vtep, "port", t.cfg.PeerPort)
	}
}
