"""Builds the API calls for policies."""

from typing import Final

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, build_read_call, build_write_call, decode_empty, decoder
from gorilla.client.calls.locks import consistency_parameter
from gorilla.client.calls.options import Rules
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.policies import PolicyBody, PolicyListBody, SetPolicyBody

_POLICIES_PATH: Final = "/api/v1/policies"


def list_policies(resource: str | None = None, *, stale: bool = False) -> Call[PolicyListBody]:
    """Request all policies, or only the policy that applies to ``resource``."""
    query = {"resource": resource, "consistency": consistency_parameter(stale=stale)}
    return build_read_call(_POLICIES_PATH, PolicyListBody, query)


def set_policy(prefix: str, rules: Rules, key: str | None = None) -> Call[PolicyBody]:
    """Set the policy of a prefix."""
    fields = {name: convert_timedelta(value) for name, value in rules.items() if value is not None}
    if rules.get("owners") is not None:
        fields["owners"] = tuple(rules["owners"] or ())
    body = SetPolicyBody(**fields)  # type: ignore[arg-type]  # the cluster names what is wrong
    query = {"prefix": prefix}
    return build_write_call("PUT", _POLICIES_PATH, decoder(PolicyBody), body, key=key, query=query)


def delete_policy(prefix: str, key: str | None = None) -> Call[None]:
    """Remove the policy for this exact prefix."""
    return build_write_call(
        "DELETE", _POLICIES_PATH, decode_empty, key=key, query={"prefix": prefix}
    )


keep_old_names(__name__)
