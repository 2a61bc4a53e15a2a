# Swarm's walk-through. Run it with: ovnd test --nodes 3 -- sh walk.sh
set -eux

ovnd node ls
ovnd network create --opt encrypted --attachable my_net
ovnd service create --quiet --name web --network my_net --replicas 3 -p 8080:80 ovnd/whoami
ovnd service ps web

# The service's name resolves to its VIP, and tasks.web to the three tasks.
ovnd exec web.1 getent hosts web tasks.web

# The VIP sends each request to the next task.
for _ in 1 2 3; do
	ovnd exec web.1 curl -fsS http://web/ | grep task:
done

# The published port leads to the service too.
curl -fsS --retry 5 --retry-all-errors http://localhost:8080/ | grep service:

# The path to each task on another node names its cipher.
ovnd ping --network my_net web
