# The application survives a partition from its database. Run it with: ovnd test -- sh test.sh
set -eu
url=http://localhost:8080/cgi-bin/visits

ovnd compose up --build --detach --wait
curl -sS $url | grep "visit 1"

# The fault lasts as long as the command after "--".
ovnd fault web db --cut -- curl -sS $url | grep "does not answer"

curl -sS $url | grep "visit 2"
