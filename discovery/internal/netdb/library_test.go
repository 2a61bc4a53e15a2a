package netdb

import (
	"fmt"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/libsource"
)

const (
	memberlistPackage = "github.com/hashicorp/memberlist"
	networkdbPackage  = "github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

// TestSameAsLibraries compares what this package assumes with the libraries' source. The compiler
// cannot.
func TestSameAsLibraries(t *testing.T) {
	t.Parallel()
	source := libsource.Load(t, memberlistPackage, networkdbPackage)
	source.CheckLinks("library_unsafe.go")
	const members, db = memberlistPackage + ".(*Memberlist).", networkdbPackage + ".(*NetworkDB)."
	for _, c := range []struct {
		name, text string
		count      int
	}{
		// These are all the timers that Open stops.
		{members + "schedule", "go m.", 3},
		{members + "schedule", "stopCh)", 1},
		{members + "schedule", "stopCh, m.probe)", 1},
		{members + "schedule", "stopCh, m.gossip)", 1},
		{db + "clusterInit", "{ {reapPeriod, nDB.reapState}, {config.GossipInterval, nDB.gossip}, " +
			"{config.PushPullInterval, nDB.bulkSyncTables}, {retryInterval, nDB.reconnectNode}, {nodeReapPeriod, nDB.reapDeadNode}, " +
			"{nDB.config.rejoinClusterInterval, nDB.rejoinClusterBootStrap}, } { nDB.goTriggerFunc(nDB.ctx.Done(),", 1},
		{db + "clusterInit", "config.Ping", 0},
		// NetworkDB still has no option for memberlist's transport and intervals.
		{networkdbPackage + ".Config", " transport memberlist.Transport ", 1},
		{db + "clusterInit", "config.GossipInterval =", 0},
		{db + "clusterInit", "config.ProbeInterval =", 0},
		{networkdbPackage + ".reapPeriod", fmt.Sprint(reapPeriod.Seconds(), " * time.Second"), 1},
		{networkdbPackage + ".nodeReapPeriod", fmt.Sprint(nodeReapPeriod.Hours(), " * time.Hour"), 1},
		{networkdbPackage + ".compoundHeaderOverhead", fmt.Sprint(compoundHeaderOverhead), 1},
		{networkdbPackage + ".compoundOverhead", fmt.Sprint(compoundOverhead), 1},
		{db + "bulkSyncNode", fmt.Sprint("time.NewTimer(", bulkSyncTimeout.Seconds(), " * time.Second)"), 1},
		{db + "JoinNetwork", "networkNodes := nDB.networkNodes[nid]", 1},
		{db + "JoinNetwork", "nDB.bulkSync(networkNodes, true)", 1},
		{networkdbPackage + ".(*delegate).NodeMeta", "{ return []byte{nodeMetaVersion} }", 1},
		{members + "packetListen", "for { select { case packet := <-m.transport.PacketCh():", 1},
	} {
		source.Expect(c.name, c.text, c.count)
	}
}
