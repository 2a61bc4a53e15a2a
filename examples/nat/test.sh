# Two peers meet through their NAT routers, on a bad link. Run it with: ovnd test -- sh test.sh
set -eu

ovnd compose up --detach --wait left-router right-router
ovnd fault left-router right-router --delay 50ms --loss 10% -- timeout 120 sh -ec '
	ovnd compose up --detach left right
	for peer in left right; do
		until ovnd compose logs --tail 1 $peer | grep hello; do sleep 0.2; done
	done'
