// Package resolver answers DNS questions of sandboxes, and of the host with
// `up --dns`, as Docker's embedded resolver does.
//
// # The swarm's names
//
// Each question is answered from the current snapshot of each network of the
// client, in the order of its interfaces. The first network that has the name
// wins, even while no task of it is ready, and the answer has addresses of that
// network alone. Names do not resolve on the ingress network.
//
//	NAME, service alias          the VIP; of a dnsrr service, its tasks
//	tasks.NAME, tasks.alias      the tasks that take new connections
//	members.NAME, members.alias  all tasks but those that are ending: starting and
//	                             unhealthy ones too
//	task name, hostname, alias   that task
//	NAME.SLOT, alias.SLOT        the task in that slot
//	any of these.NETWORK         the same, on that network alone
//	PTR                          <task or service>.<network>., or a stable slot's host name
//	_PORT._PROTO.NAME            SRV, see below
//
// Members of a cluster that become healthy only when they have met find each other
// by members.NAME, which Docker does not have.
// A task's own names may resolve before and after it is ready ([directory.Naming]),
// but only while no ready task has the same name.
//
// Names match in any case; an answer repeats the case of the question. Several
// addresses come in random order. A draining task has no address but keeps its PTR
// record. Other types of a known name, above all AAAA, are NOERROR with a SOA record
// for caches: musl takes any other code as the result of the A question too.
//
// Each answer with a task's own address is noted in [directory.Answers]. The task then
// keeps serving after its drain, until that answer has expired.
//
// libnetwork has code for SRV but no data for it. Here PORT is the name or the
// target number of a port that the service publishes in ingress mode, since
// SwarmKit knows of no others. NAME gives one record that points at the VIP;
// tasks.NAME and a dnsrr service give one for each task.
//
// Just after a network was joined not all its names are known. Questions that may
// be about them (NAME, tasks.NAME, NAME.NETWORK) wait for some seconds at most.
//
// # Names of guests
//
// Guests are not trusted, so their names rank last: behind the swarm's names on all of the
// client's networks, the host's /etc/hosts, and the name servers with each search domain.
// The name servers are asked again every 5 s. While they fail, a guest gets only a name of
// one label that they have never answered. NAME.NETWORK needs no name server, unless
// NETWORK is a domain outside too. The names below a guest's are not the swarm's.
//
// # Lookups of guests
//
// On a guest, a name without a network stays on the network that it has meant first
// ([directory.Homes]). While only another network has it, its answer is empty.
//
// # What stays inside
//
// Nobody outside is asked about the swarm's names, whatever the type: a wildcard
// record there would lead clients to a stranger, and a silent server would delay
// them. So these are answered here, without records:
//
//   - services without a task that is ready, and without any task, which managers
//     publish ([directory.Snapshot.ServiceNames])
//   - slots without a task: NAME.SLOT, and [directory.Snapshot.SlotHosts]
//   - names with an underscore below one of the swarm's, such as gRPC's _grpc_config.NAME.
//     Other unknown names below a service or network may exist outside, as
//     db.service.consul does, and are forwarded
//   - reverse names in the ranges of the client's networks and the gateway bridge
//   - a name that was just answered without records, with a search domain appended
//     by the C library (searches.go)
//
// A name with names of the swarm below it never gets NXDOMAIN (RFC 8020).
//
// # Other names
//
// The host's /etc/hosts comes first. Other questions go to the host's name servers,
// from the host, as those of the C library: to the first three in resolv.conf, in
// order, with its options (options.go) and, for short names, its search domains
// (forward.go). Both files are read again when they change. health.go says when a
// server is passed over.
//
// Every query has a new socket, hence a source port of the kernel's choosing, and a
// random ID; an answer that does not match query, ID and server is ignored. A
// truncated answer is fetched again over TCP. A server that rejects EDNS is asked
// without it. After SERVFAIL, REFUSED, NOTIMP and FORMERR the next server is asked.
// Without any answer the client gets SERVFAIL. Questions beyond the limit wait
// (queue.go). A sandbox all of whose networks are internal gets SERVFAIL for all
// other names, as in Docker since CVE-2024-29018, unless it has a name server there.
//
// A client with a list of allowed hosts gets NXDOMAIN for other names, which are not forwarded.
// Its HTTPS and SVCB answers are empty.
package resolver
