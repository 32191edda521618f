"""The part of the cluster's description that says whether callers are checked."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

Mode = Literal["open", "warn", "enforce"]


class AccessHealthBody(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """Whether the answering node checks what its callers may do."""

    mode: Annotated[Mode, Meta(description="What it does now; open: nobody is asked who they are.")]
    setting: Annotated[
        Mode,
        Meta(
            description="Its setting access.mode. It differs from mode only on a node of 0.2.0 "
            "whose cluster has version 1."
        ),
    ]
    exposed: Annotated[
        bool,
        Meta(
            description="The alarm: other machines can reach its API, and nobody is asked who they "
            "are."
        ),
    ]
