const crontabExample = () => [
  command("0 3 * * * /usr/local/bin/gorilla cron db/backup --description 'Dump of the shop' -c 'pg_dump shop > /backups/shop.new && mv /backups/shop.new /backups/shop.sql'"),
  remark("Cron has a short PATH, so write the full path that ", element("code", "", "command -v gorilla"), " prints. ", element("code", "", "gorilla crontab install"), " converts an existing crontab."),
];

// The first steps, with this node's address.
function startParts() {
  const node = nodeAddress(), isGuarded = caller.known.mode === "enforce";
  const proof = isGuarded ? "-H \"Authorization: Bearer $GORILLA_TOKEN\" " : "";
  return [
    element("p", "lead", "Gorilla gives a lock to one holder at a time, whatever machine it is on: a deployment, a cron job, a script that must not run twice at once."),
    ...(isGuarded ? [element("p", "", "Put your access token in the environment variable GORILLA_TOKEN first.")] : []),
    element("h2", "", "Acquire a lock for a minute"),
    command("curl -X POST " + quoted(node + "/api/v1/locks/my-job") + " " + proof + "-H 'Content-Type: application/json' -d '{\"owner\": \"me\", \"timeout\": 60, \"reuse\": false}'"),
    element("h2", "", "Install the command and the Python client"),
    element("p", "", "In a copy of Gorilla's source, with Python 3.11 or later:"),
    command("pip install '.[cli]'"),
    element("h2", "", "Run a command under a lock"),
    command("gorilla run my-job --endpoint " + quoted(node) + " -- echo done"),
    element("h2", "", "Run a cron job on one of several machines"),
    element("p", "", "Connect each machine, and put the same line in its crontab:"),
    command("gorilla context add main --use --endpoint " + quoted(node)),
    ...crontabExample(),
    element("h2", "", "Use it in Python"),
    command("from gorilla.client import Client\nwith Client(\"" + node + "\").lock(\"my-job\", timeout=30, wait=60):\n    print(\"done\")"),
    element("p", "", "All endpoints, with examples: ", link("docs", "the API"), "."),
  ];
}

const startView = async () => startParts;
