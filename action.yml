name: ovnd
description: Run Compose and tests without root or Docker, reach the networks of a swarm as a guest, or start a node on the runner.
branding: {icon: share-2, color: blue}

inputs:
  test:
    description: Shell command to run with "ovnd test", such as "make test" or "ovnd compose run tests". The step ends with its status, and starts no node for later steps.
    default: ""
  files:
    description: Compose files to deploy before the command of "test", one on each line. Later ones override earlier ones.
    default: ""
  docker:
    description: With "true", ovnd takes the commands docker and docker-compose, in "test" and in later steps. "ovnd compose" needs no such setting.
    default: "false"
  invitation:
    description: Token of "ovnd invite create", from a secret. The runner joins as a guest, gets no tasks, and leaves at the job's end. An empty value is an error.
    default: none
  version:
    description: Release to take, such as 1.2.3. "source" builds the action's own commit, which needs Go on the runner; so does "latest" while there is no release.
    default: latest
  join:
    description: Address of a manager, HOST:PORT. An invitation has its own. Without both the runner starts a swarm.
    default: ""
  token:
    description: Token with which the runner joins the swarm that "join" names as a worker, from a secret or from the output "token" of another job.
    default: none
  passphrase:
    description: Encrypts the output "token", and decrypts the input "token" in the other job. Without it GitHub keeps the token from other jobs. Keep it in a secret.
    default: ""
  network:
    description: Network that steps reach by a proxy, after eval "$(ovnd env)". Empty starts no proxy; "ovnd nc", "ovnd forward" and "ovnd run" need none.
    default: ""
  args:
    description: More options of "ovnd up", or with "test" those of "ovnd test", separated by blanks or line breaks.
    default: ""

outputs:
  host:
    description: The node's API, for DOCKER_HOST and OVND_HOST.
  token:
    description: Join token for workers of a swarm that was started here, else empty. Other jobs get it if "passphrase" is set, and give both to this action.

runs:
  using: node24
  main: packaging/action/main.js
  post: packaging/action/post.js
