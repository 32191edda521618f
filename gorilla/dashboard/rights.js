// Who may do what: the caller itself, and what operators see of the others.
function grantText(grant) {
  const where = grant.prefixes.includes("") ? "all locks" : grant.prefixes.map(readable).join(", ");
  return grant.may.join(", ") + ": " + where + (grant.owners ? ", as " + grant.owners.map(readable).join(", ") : "");
}

const grantsText = (grants) => grants.map(grantText).join("; ");

const tokenRow = (token) => [
  named(token.name), grantsText(token.grants), token.usedAt ? element("span", "", age(token.usedAt), " ago") : "", token.expireAt ? clock(token.expireAt) : "never",
];

const PROOFS = { token: "Token ", certificate: "Certificate of ", issuer: "Tokens of " };

function ruleRow({ kind, name, claims, grants }) {
  const claimed = Object.entries(claims || {}).map(([claim, value]) => readable(claim) + " = " + readable(value)).join(", ");
  return [element("span", "", PROOFS[kind], named(name), claimed ? " with " + claimed : ""), grantsText(grants)];
}

function rights({ tokens, configured = [] }, node) {
  return [
    tokens.length ? table("Access tokens", ["Token", "Permissions", "Last used", "Expires"], tokens.map(tokenRow)) : element("p", "dim", "There are no access tokens that you may manage."),
    ...(configured.length ? [element("h3", "", "From the settings of " + node), table("Rules in the settings", ["Identity", "Permissions"], configured.map(ruleRow))] : []),
  ];
}

function ownRights({ mode, identity, grants }) {
  if (!identity) return element("p", "", "Requests without permission are still served, and logged. Sign in to see who may do what.");
  const told = ["You are signed in as ", named(identity), ". Your permissions: ", grants.length ? grantsText(grants) : "none", "."];
  return element("p", "", ...told, mode === "enforce" ? "" : " Requests without permission are still served, and logged.");
}

// Nobody is asked for what is refused: each refusal is on record.
async function rightsPart({ access, node, leader }) {
  const title = element("h2", "", "Who may do what"), { identity, grants } = caller.known;
  if (!access || access.mode === "open") return [title, element("p", "", "Access is open: anyone who can reach a node may do anything.")];
  if (!grants.some((grant) => grant.may.includes("operate")) || !identity) return [title, ownRights(caller.known), ...(identity ? [element("p", "dim", "Only operators can see the permissions of others.")] : [])];
  if (!leader) return [title, ownRights(caller.known), element("p", "dim", "Without a leader, this node can't show the permissions of others.")];
  return [title, ownRights(caller.known), ...await orWhyNot(remembered("api/v1/access/tokens"), (answer) => rights(answer, node))];
}
