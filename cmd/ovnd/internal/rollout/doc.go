// Package rollout judges whether a service is ready, has failed, or is still on its way. Every command that waits for a
// service uses it: `service create`, `update`, `scale` and `rollback`, `stack deploy` and `ovnd test`.
//
// A command makes a [Watch] before it changes the service. Then it passes one [View] after another to [Watch.Observe].
// The Watch remembers what a single view cannot show (watch.go), judges each slot (slot.go), and from the slots the
// service (service.go). monitor.go says for how long a task is watched. The judgement reads no clock, and asks a node only
// through the View.
//
// # SwarmKit's behaviour
//
// Restarts (orchestrator/restart):
//
//   - When a task ends, one transaction sets its desired state to shutdown and creates its successor, if the restart
//     policy allows one. So an ended task with that desired state and no successor is final.
//   - The successor has the desired state ready until the restart delay is over. Its node may reject it before that.
//   - The successor has the service's latest spec, so the updater leaves it alone, and does not shorten its delay.
//   - With a window, max-attempts never ends a series of attempts that are slow enough.
//   - The manager deletes old tasks of a slot, except those of jobs.
//
// Jobs (orchestrator/jobs):
//
//   - Each update, scale and rollback starts a new iteration, from zero completions. No updater runs, so the update
//     status means nothing: after a rollback it stays at "rollback started".
//   - A replicated job refills a slot that has used up its attempts whenever another of its tasks ends. So two failing
//     slots restart each other for ever, and a single one stalls the job.
//   - A global job ignores max-attempts: its restarts are recorded by node, but looked up without the node.
//   - Nothing replaces a job's task whose node is down.
//
// Updates (orchestrator/update):
//
//   - An update clears the update status. The updater sets it before it creates a task, and only if a slot is outdated.
//   - Any end of a new task within the monitor time counts as a failure, also exit status 0. The status message then
//     has the task's ID.
//   - A paused update leaves the remaining slots as they are. An automatic rollback restores the spec at once.
//   - The updater waits without a limit for a new task to run, even if that task's node is down.
//   - After the last task it waits for the update delay, and then for the monitor time or that delay again.
package rollout
