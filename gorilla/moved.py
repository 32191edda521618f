"""Maps the import paths of earlier releases to their current locations.

Releases after 0.2.0 promise only the exports of ``gorilla.client``. When an import path of 0.1.0 or
0.2.0 moves (``tests/released`` lists them), add a row:

- ``"old.module": "new.module"`` for a whole module. If the old one still exists, perhaps as a
  package, the names that it lacks are looked up in the new one.
- ``"old.module:Name": "new.module:Name"`` for one name. It overrides the row of its module.

A package that is gone needs a row, as does each of its modules. A module or package that still
exists, and has lost a name or a module, ends with ``keep_old_names(__name__)``.

This module is loaded only when an import or a name is not found.
"""

import contextlib
import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

from typing_extensions import override

from gorilla import keep_old_names

MOVED: Final = {
    "gorilla.client._async.events": "gorilla.client._async.calls",
    "gorilla.client._sync.events": "gorilla.client._sync.calls",
    "gorilla.client.areas_async": "gorilla.client._async.areas",
    "gorilla.client.areas_blocking": "gorilla.client._sync.areas",
    "gorilla.client.asking": "gorilla.client.core.retry",
    "gorilla.client.asking:Answered": "gorilla.client.core.retry:CallResult",
    "gorilla.client.asking:Asker": "gorilla.client.core.retry:Requester",
    "gorilla.client.asking:FAULTS_MAX": "gorilla.client.core.retry:INTERNAL_ERRORS_MAX",
    "gorilla.client.asking:KEPT": "gorilla.client.core.retry:REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY",
    "gorilla.client.asking:KEY_BOUNDS": "gorilla.client.core.retry:IDEMPOTENCY_KEY_QUOTAS",
    "gorilla.client.asking:LASTING": "gorilla.client.core.retry:PERMANENT_REFUSALS",
    "gorilla.client.asking:LAST_S": "gorilla.client.core.retry:LAST_ATTEMPT_RESERVE_S_MAX",
    "gorilla.client.asking:LAST_SHARE": "gorilla.client.core.retry:LAST_ATTEMPT_DEADLINE_FRACTION",
    "gorilla.client.asking:PAUSE_S_LEAST": "gorilla.client.core.retry:BACKOFF_S_FLOOR",
    "gorilla.client.asking:TOLD_S": "gorilla.client.core.retry:DURATION_IN_ERROR_MESSAGE_S_MIN",
    "gorilla.client.asking:WAIT_S_MIN": "gorilla.client.core.retry:LOCK_WAIT_S_MIN",
    "gorilla.client.asking:ask": "gorilla.client.core.retry:send_with_retries",
    "gorilla.client.blocking": "gorilla.client.core.pages",
    "gorilla.client.blocking:each_now": "gorilla.client.core.pages:iterate_items_blocking",
    "gorilla.client.blocking:run_now": "gorilla.client.core.ports:run_now",
    "gorilla.client.calls.access:create": "gorilla.client.calls.access:create_token",
    "gorilla.client.calls.access:listed": "gorilla.client.calls.access:list_tokens",
    "gorilla.client.calls.access:revoke": "gorilla.client.calls.access:revoke_token",
    "gorilla.client.calls.access:rotate": "gorilla.client.calls.access:rotate_token",
    "gorilla.client.calls.access:show": "gorilla.client.calls.access:show_token",
    "gorilla.client.calls.asked": "gorilla.client.calls.options",
    "gorilla.client.calls.asked:fields_of": "gorilla.client.calls.options:validate_acquire_options",
    "gorilla.client.calls.audit": "gorilla.client.calls.access",
    "gorilla.client.calls.audit:page": "gorilla.client.calls.access:audit_page",
    "gorilla.client.calls.call:JSON": "gorilla.client.calls.call:JSON_MEDIA_TYPE",
    "gorilla.client.calls.call:KEY_BYTES": "gorilla.client.calls.call:IDEMPOTENCY_KEY_BYTES",
    "gorilla.client.calls.call:ask": "gorilla.client.calls.call:build_post_read_call",
    "gorilla.client.calls.call:change": "gorilla.client.calls.call:build_keyless_write_call",
    "gorilla.client.calls.call:never_twice": "gorilla.client.calls.call:mark_unsafe_without_key",
    "gorilla.client.calls.call:new_key": "gorilla.client.calls.call:new_idempotency_key",
    "gorilla.client.calls.call:nothing": "gorilla.client.calls.call:decode_empty",
    "gorilla.client.calls.call:read": "gorilla.client.calls.call:build_read_call",
    "gorilla.client.calls.call:segment": "gorilla.client.calls.call:quote_segment",
    "gorilla.client.calls.call:target": "gorilla.client.calls.call:build_request_target",
    "gorilla.client.calls.call:waiting": "gorilla.client.calls.call:build_waiting_call",
    "gorilla.client.calls.call:write": "gorilla.client.calls.call:build_write_call",
    "gorilla.client.calls.cluster:SNAPSHOT_S": "gorilla.client.calls.cluster:SNAPSHOT_TIMEOUT_S",
    "gorilla.client.calls.cluster:add": "gorilla.client.calls.cluster:add_member",
    "gorilla.client.calls.cluster:findings": "gorilla.client.calls.cluster:diagnose",
    "gorilla.client.calls.cluster:move": "gorilla.client.calls.cluster:change_member_address",
    "gorilla.client.calls.cluster:remove": "gorilla.client.calls.cluster:remove_member",
    "gorilla.client.calls.cluster:snapshots": "gorilla.client.calls.cluster:list_snapshots",
    "gorilla.client.calls.cluster:transfer": "gorilla.client.calls.cluster:transfer_leadership",
    "gorilla.client.calls.events": "gorilla.client.core.events",
    "gorilla.client.calls.events:EVENT_STREAM": (
        "gorilla.client.core.events:EVENT_STREAM_MEDIA_TYPE"
    ),
    "gorilla.client.calls.events:LAST_EVENT_ID": "gorilla.client.core.events:LAST_EVENT_ID_HEADER",
    "gorilla.client.calls.events:watch": "gorilla.client.core.events:build_watch_call",
    "gorilla.client.calls.history:Moment": "gorilla.client.calls.options:TimeArgument",
    "gorilla.client.calls.history:moment_text": "gorilla.client.calls.options:format_time_argument",
    "gorilla.client.calls.history:on_page": "gorilla.client.calls.history:split_items_and_cursor",
    "gorilla.client.calls.history:page": "gorilla.client.calls.history:list_page",
    "gorilla.client.calls.history:pages": "gorilla.client.calls.history:make_page_call_builder",
    "gorilla.client.calls.incidents:page": "gorilla.client.calls.incidents:list_page",
    "gorilla.client.calls.locks:LOCKS": "gorilla.client.calls.locks:LOCKS_PATH",
    "gorilla.client.calls.locks:STALE": "gorilla.client.calls.locks:STALE_CONSISTENCY",
    "gorilla.client.calls.locks:consistency": "gorilla.client.calls.locks:consistency_parameter",
    "gorilla.client.calls.locks:force": "gorilla.client.calls.locks:force_release",
    "gorilla.client.calls.locks:lift_gap": "gorilla.client.calls.locks:lift_min_gap",
    "gorilla.client.calls.locks:on_page": "gorilla.client.calls.locks:split_items_and_cursor",
    "gorilla.client.calls.locks:page": "gorilla.client.calls.locks:list_page",
    "gorilla.client.calls.locks:pages": "gorilla.client.calls.locks:make_page_call_builder",
    "gorilla.client.calls.locks:wait_of": "gorilla.client.calls.locks:requested_wait_s",
    "gorilla.client.calls.machines": "gorilla.client.calls.cluster",
    "gorilla.client.calls.options:fields_of": (
        "gorilla.client.calls.options:validate_acquire_options"
    ),
    "gorilla.client.calls.overviews:LOOK_S": "gorilla.client.calls.overviews:SCAN_TIMEOUT_S",
    "gorilla.client.calls.policies:drop": "gorilla.client.calls.policies:delete_policy",
    "gorilla.client.calls.policies:listed": "gorilla.client.calls.policies:list_policies",
    "gorilla.client.calls.policies:put": "gorilla.client.calls.policies:set_policy",
    "gorilla.client.calls.sessions:keep": "gorilla.client.calls.sessions:send_heartbeat",
    "gorilla.client.calls.sessions:listed": "gorilla.client.calls.sessions:list_sessions",
    "gorilla.client.calls:new_key": "gorilla.client.calls:new_idempotency_key",
    "gorilla.client.client_async": "gorilla.client._async.client",
    "gorilla.client.client_blocking": "gorilla.client._sync.client",
    "gorilla.client.clock": "gorilla.client.core.clock",
    "gorilla.client.closing": "gorilla.client.core.shutdown",
    "gorilla.client.closing:ASKING_S": "gorilla.client.core.shutdown:PENDING_ACQUIRES_TIMEOUT_S",
    "gorilla.client.closing:LOOK_S": "gorilla.client.core.extension:MUTEX_POLL_INTERVAL_S",
    "gorilla.client.closing:let_all_go": "gorilla.client.core.shutdown:release_all",
    "gorilla.client.connections": "gorilla.client.transports.blocking",
    "gorilla.client.connections:Attempt": "gorilla.client.transports.blocking:InFlightRequest",
    "gorilla.client.connections:Pool": "gorilla.client.transports.connections:ConnectionPool",
    "gorilla.client.connections:TlsPool": "gorilla.client.transports.connections:ConnectionPool",
    "gorilla.client.core.acquire:HEARD_S": "gorilla.client.core.acquire:ASSUME_QUEUED_AFTER_S",
    "gorilla.client.core.acquire:LOOK_AGAIN_S": (
        "gorilla.client.core.acquire:GRANT_PROBE_INTERVAL_S"
    ),
    "gorilla.client.core.acquire:RELEASE_S": "gorilla.client.core.extension:RELEASE_TIMEOUT_S",
    "gorilla.client.core.acquire:UNDONE_S": "gorilla.client.core.wait:GRANT_PROBE_LEASE_S_MAX",
    "gorilla.client.core.acquire:WAITED_SHARE": (
        "gorilla.client.core.acquire:SLOW_GRANT_LEASE_FRACTION"
    ),
    "gorilla.client.core.acquire:Wanted": "gorilla.client.core.acquire:LockSpec",
    "gorilla.client.core.acquired": "gorilla.client.core.blocks",
    "gorilla.client.core.acquired:ACTORS_LEAST": (
        "gorilla.client.core.blocks:HOLD_TABLE_PRUNE_THRESHOLD"
    ),
    "gorilla.client.core.acquired:Acquired": "gorilla.client.core.blocks:HoldTable",
    "gorilla.client.core.answer_times": "gorilla.client.core.retry",
    "gorilla.client.core.answer_times:AnswerTimes": "gorilla.client.core.retry:ResponseTimes",
    "gorilla.client.core.answer_times:SHARE": (
        "gorilla.client.core.retry:RESPONSE_TIME_SAFETY_FACTOR"
    ),
    "gorilla.client.core.batch:BATCH": "gorilla.client.core.batch:BATCH_PATH",
    "gorilla.client.core.batch:Batch": "gorilla.client.core.batch:BatchBuilder",
    "gorilla.client.core.batching": "gorilla.client.core.keeper",
    "gorilla.client.core.batching:ALONE_S": "gorilla.client.core.batch:BATCHING_SUSPENSION_S",
    "gorilla.client.core.batching:Gathering": "gorilla.client.core.batch:BatchSender",
    "gorilla.client.core.batching:LATE_SHARE": (
        "gorilla.client.core.keeper:BATCH_LATENESS_FRACTION_MAX"
    ),
    "gorilla.client.core.batching:PHASES": "gorilla.client.core.keeper:BATCH_JITTER_STEPS",
    "gorilla.client.core.blocks:Block": "gorilla.client.core.blocks:WithBlock",
    "gorilla.client.core.blocks:Leave": "gorilla.client.core.blocks:ExitMethod",
    "gorilla.client.core.blocks:LeaveBlock": "gorilla.client.core.blocks:BlockExitMethod",
    "gorilla.client.core.blocks:entered_block": "gorilla.client.core.blocks:find_entering_block",
    "gorilla.client.core.blocks:leaves_block": "gorilla.client.core.blocks:bind_exit_per_block",
    "gorilla.client.core.cleanup:About": "gorilla.client.core.cleanup:LockKeys",
    "gorilla.client.core.cleanup:BackgroundCleanup": (
        "gorilla.client._async.tasks:TaskCleanupRunner"
    ),
    "gorilla.client.core.cleanup:Cleanup": "gorilla.client.core.cleanup:CleanupRunner",
    "gorilla.client.core.cleanup:DOUBTS_MAX": "gorilla.client.core.cleanup:ENDED_HOLDS_MAX",
    "gorilla.client.core.cleanup:ERRAND_S": "gorilla.client.core.cleanup:CLEANUP_TIMEOUT_S",
    "gorilla.client.core.cleanup:Errand": "gorilla.client.core.cleanup:JobCoroutine",
    "gorilla.client.core.cleanup:NUMBERS_MAX": "gorilla.client.core.cleanup:ENDED_HOLDS_MAX",
    "gorilla.client.core.cleanup:SeenFencingTokens": "gorilla.client.core.cleanup:RemoteHolds",
    "gorilla.client.core.cleanup:UncertainReleases": "gorilla.client.core.cleanup:RemoteHolds",
    "gorilla.client.core.cleanup:about": "gorilla.client.core.cleanup:lock_keys",
    "gorilla.client.core.cleanup:undo": "gorilla.client.core.cleanup:undo_interrupted_call",
    "gorilla.client.core.clock:Clocks": "gorilla.client.core.clock:SystemClockIds",
    "gorilla.client.core.clock:EXACT_S": "gorilla.client.core.clock:UNCOMPENSATED_SLEEP_S_MAX",
    "gorilla.client.core.clock:LOOK_EVERY_S": (
        "gorilla.client.core.clock:CLOCK_COMPARISON_INTERVAL_S"
    ),
    "gorilla.client.core.clock:Moment": "gorilla.client.core.clock:CrossProcessTime",
    "gorilla.client.core.clock:SLEWED_MAX": "gorilla.client.core.clock:CLOCK_SLEW_FRACTION_MAX",
    "gorilla.client.core.clock:clocks_of": "gorilla.client.core.clock:platform_clocks",
    "gorilla.client.core.clock:own": "gorilla.client.core.clock:from_cross_process_time",
    "gorilla.client.core.clock:pause_s": "gorilla.client.core.clock:compensate_sleep_s",
    "gorilla.client.core.clock:shared": "gorilla.client.core.clock:to_cross_process_time",
    "gorilla.client.core.clock:steady_s": "gorilla.client.core.clock:raw_clock_s",
    "gorilla.client.core.endpoints": "gorilla.client.core.retry",
    "gorilla.client.core.endpoints:Endpoints": "gorilla.client.core.retry:EndpointSelector",
    "gorilla.client.core.endpoints:KEYS_SPARED_S": (
        "gorilla.client.core.retry:OMIT_IDEMPOTENCY_KEYS_FOR_S"
    ),
    "gorilla.client.core.endpoints:PAUSE_S_MAX": "gorilla.client.core.retry:BACKOFF_S_MAX",
    "gorilla.client.core.endpoints:PAUSE_S_MIN": "gorilla.client.core.retry:BACKOFF_S_INITIAL",
    "gorilla.client.core.endpoints:PLACES_SPARED_S": (
        "gorilla.client.core.retry:OMIT_KEEP_PLACE_FIELD_FOR_S"
    ),
    "gorilla.client.core.entered_blocks": "gorilla.client.core.blocks",
    "gorilla.client.core.entered_blocks:Entered": "gorilla.client.core.blocks:HoldTable",
    "gorilla.client.core.event_stream": "gorilla.client.core.events",
    "gorilla.client.core.event_stream:RETRY_S_MAX": (
        "gorilla.client.core.events:RECONNECT_DELAY_S_MAX"
    ),
    "gorilla.client.core.event_stream:TooLargeError": (
        "gorilla.client.core.events:EventTooLargeError"
    ),
    "gorilla.client.core.events:Following": "gorilla.client.core.events:EventWatch",
    "gorilla.client.core.events:SILENCE_S": "gorilla.client.core.events:STREAM_IDLE_TIMEOUT_S",
    "gorilla.client.core.handover": "gorilla.client.core.acquire",
    "gorilla.client.core.handover:Beginning": "gorilla.client.core.acquire:PendingAcquisition",
    "gorilla.client.core.hold:Callbacks": "gorilla.client.core.hold:HoldCallbacks",
    "gorilla.client.core.hold:HoldRequest": "gorilla.client.core.hold:HoldSpec",
    "gorilla.client.core.hold:Registered": "gorilla.client.core.hold:HoldRegistry",
    "gorilla.client.core.keepalive": "gorilla.client.core.extension",
    "gorilla.client.core.keepalive:AGAIN_S": (
        "gorilla.client.core.keeper:EXTENSION_RETRY_DELAY_S_MAX"
    ),
    "gorilla.client.core.keepalive:ATTEMPTS": "gorilla.client.core.extension:ATTEMPTS_PER_LEASE",
    "gorilla.client.core.keepalive:Extension": "gorilla.client.core.extension:HoldExtender",
    "gorilla.client.core.keepalive:Keeper": "gorilla.client.core.keeper:LeaseKeeper",
    "gorilla.client.core.keepalive:STEP": (
        "gorilla.client.core.keeper:BATCH_INTERVAL_LEASE_FRACTION"
    ),
    "gorilla.client.core.kinds": "gorilla.client.core.extension",
    "gorilla.client.core.kinds:Group": "gorilla.client.core.extension:GroupCallBuilder",
    "gorilla.client.core.kinds:Kind": "gorilla.client.core.extension:HoldCallBuilder",
    "gorilla.client.core.kinds:Life": "gorilla.client.core.extension:SessionCallBuilder",
    "gorilla.client.core.kinds:OneLock": "gorilla.client.core.extension:SingleLockCallBuilder",
    "gorilla.client.core.lease:EXTEND_AFTER": (
        "gorilla.client.core.lease:EXTEND_AFTER_LEASE_FRACTION"
    ),
    "gorilla.client.core.lock:LOOK_S": "gorilla.client.core.lock:RESERVATION_RETRY_INTERVAL_S",
    "gorilla.client.core.options": "gorilla.client.core.lock",
    "gorilla.client.core.options:ELECTIONS": "gorilla.client.core.lock:ELECTION_LOCK_PREFIX",
    "gorilla.client.core.options:ELECTION_S": "gorilla.client.core.lock:ELECTION_LEASE_S_DEFAULT",
    "gorilla.client.core.options:described": "gorilla.client.core.lock:parse_options",
    "gorilla.client.core.options:lock_of_election": "gorilla.client.core.lock:election_lock_name",
    "gorilla.client.core.owners:Locks": "gorilla.client.core.cleanup:LockKeys",
    "gorilla.client.core.owners:Owners": "gorilla.client.core.owners:OwnerNameGenerator",
    "gorilla.client.core.owners:Registry": "gorilla.client.core.owners:ActiveHoldRegistry",
    "gorilla.client.core.pages:Cursor": "gorilla.client.core.pages:CursorPaginator",
    "gorilla.client.core.pages:Pages": "gorilla.client.core.pages:Paginator",
    "gorilla.client.core.pages:each": "gorilla.client.core.pages:iterate_items",
    "gorilla.client.core.pages:each_now": "gorilla.client.core.pages:iterate_items_blocking",
    "gorilla.client.core.patience": "gorilla.client.core.acquire",
    "gorilla.client.core.patience:PAUSE_S_MAX": "gorilla.client.core.wait:OUTAGE_BACKOFF_S_MAX",
    "gorilla.client.core.patience:Patience": "gorilla.client.core.acquire:LockAcquirer",
    "gorilla.client.core.patience:REPLACED_MAX": "gorilla.client.core.acquire:WAIT_RESTARTS_MAX",
    "gorilla.client.core.ports:AnswerLost": "gorilla.client.core.ports:ResponseLost",
    "gorilla.client.core.ports:BODY_BYTES_MAX": "gorilla.client.core.ports:RESPONSE_BODY_BYTES_MAX",
    "gorilla.client.core.ports:CONNECT_S_MAX": "gorilla.client.core.ports:CONNECT_TIMEOUT_S",
    "gorilla.client.core.ports:HttpAnswer": "gorilla.client.core.ports:HttpResponse",
    "gorilla.client.core.ports:Opened": "gorilla.client.core.ports:OpenedStream",
    "gorilla.client.core.ports:OtherLoop": "gorilla.client.core.ports:WrongEventLoop",
    "gorilla.client.core.proving": "gorilla.client.transports.tokens",
    "gorilla.client.core.proving:LEFT_S_LEAST": (
        "gorilla.client.transports.tokens:RESEND_TIME_LEFT_S_MIN"
    ),
    "gorilla.client.core.proving:OTHERS_MAX": "gorilla.client.transports.tokens:RESENDS_MAX",
    "gorilla.client.core.proving:ProvingIo": "gorilla.client.transports.tokens:AuthenticatingIo",
    "gorilla.client.core.proving:Tokens": "gorilla.client.transports.tokens:TokenSource",
    "gorilla.client.core.proving:WAITED_S": "gorilla.client.transports.tokens:RESEND_WAITED_S_MAX",
    "gorilla.client.core.refusals:KINDS": "gorilla.client.core.refusals:ERROR_CLASSES",
    "gorilla.client.core.refusals:UNEXPECTED": (
        "gorilla.client.core.refusals:UNEXPECTED_RESPONSE_CODE"
    ),
    "gorilla.client.core.refusals:raised": "gorilla.client.core.refusals:make_error",
    "gorilla.client.core.refusals:refusal_of": "gorilla.client.core.refusals:parse_refusal",
    "gorilla.client.core.refusals:stranger": (
        "gorilla.client.core.refusals:describe_non_gorilla_response"
    ),
    "gorilla.client.core.refusals:words_of": "gorilla.client.core.refusals:format_refusal",
    "gorilla.client.core.remarks": "gorilla.client.core.grant_warnings",
    "gorilla.client.core.remarks:Remarks": "gorilla.client.core.grant_warnings:ShortGrantWarnings",
    "gorilla.client.core.remarks:SHARE": (
        "gorilla.client.core.grant_warnings:SHORT_GRANT_TOLERANCE_FRACTION"
    ),
    "gorilla.client.core.remarks:SLACK_S": (
        "gorilla.client.core.grant_warnings:SHORT_GRANT_TOLERANCE_S"
    ),
    "gorilla.client.core.remarks:TOLD_MAX": (
        "gorilla.client.core.grant_warnings:WARNED_LOCK_NAMES_MAX"
    ),
    "gorilla.client.core.retry:Answered": "gorilla.client.core.retry:CallResult",
    "gorilla.client.core.retry:FAULTS_MAX": "gorilla.client.core.retry:INTERNAL_ERRORS_MAX",
    "gorilla.client.core.retry:KEPT": (
        "gorilla.client.core.retry:REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY"
    ),
    "gorilla.client.core.retry:KEY_BOUNDS": "gorilla.client.core.retry:IDEMPOTENCY_KEY_QUOTAS",
    "gorilla.client.core.retry:LASTING": "gorilla.client.core.retry:PERMANENT_REFUSALS",
    "gorilla.client.core.retry:LAST_S": "gorilla.client.core.retry:LAST_ATTEMPT_RESERVE_S_MAX",
    "gorilla.client.core.retry:LAST_SHARE": (
        "gorilla.client.core.retry:LAST_ATTEMPT_DEADLINE_FRACTION"
    ),
    "gorilla.client.core.retry:PAUSE_S_LEAST": "gorilla.client.core.retry:BACKOFF_S_FLOOR",
    "gorilla.client.core.retry:TOLD_S": "gorilla.client.core.retry:DURATION_IN_ERROR_MESSAGE_S_MIN",
    "gorilla.client.core.retry:WAIT_S_MIN": "gorilla.client.core.retry:LOCK_WAIT_S_MIN",
    "gorilla.client.core.retry:ask": "gorilla.client.core.retry:send_with_retries",
    "gorilla.client.core.runner": "gorilla.client.core.ports",
    "gorilla.client.core.session:SessionHolder": (
        "gorilla.client.core.session:SessionContextManagerBase"
    ),
    "gorilla.client.core.session:WantedSession": "gorilla.client.core.session:SessionSpec",
    "gorilla.client.core.setup": "gorilla.client.core.runtime",
    "gorilla.client.core.shutdown:ASKING_S": (
        "gorilla.client.core.shutdown:PENDING_ACQUIRES_TIMEOUT_S"
    ),
    "gorilla.client.core.shutdown:LOOK_S": "gorilla.client.core.extension:MUTEX_POLL_INTERVAL_S",
    "gorilla.client.core.shutdown:let_all_go": "gorilla.client.core.shutdown:release_all",
    "gorilla.client.core.view": "gorilla.client.core.hold",
    "gorilla.client.core.view:GroupView": "gorilla.client.core.hold:HeldGroupView",
    "gorilla.client.core.view:HeldView": "gorilla.client.core.hold:HoldView",
    "gorilla.client.core.view:LockView": "gorilla.client.core.hold:HeldLockView",
    "gorilla.client.core.wait:AT_ONCE": "gorilla.client.core.wait:NO_WAIT",
    "gorilla.client.core.wait:KEEP_PLACE": "gorilla.client.core.wait:KEEP_PLACE_FIELD",
    "gorilla.client.core.wait:SLICE_S_MIN": "gorilla.client.core.wait:LONG_POLL_S_MIN",
    "gorilla.client.core.wait:Slice": "gorilla.client.core.wait:LongPoll",
    "gorilla.client.core.wait:Slices": "gorilla.client.core.wait:LongPolls",
    "gorilla.client.core.wait:WAITED_S": "gorilla.client.core.wait:WAIT_END_TOLERANCE_S",
    "gorilla.client.core.wait:WAIT_S": "gorilla.client.core.wait:WAIT_S_MAX",
    "gorilla.client.core.wait:acquire_in_slices": "gorilla.client.core.wait:acquire_by_long_polls",
    "gorilla.client.core.wait:ask": "gorilla.client.core.wait:send_long_poll",
    "gorilla.client.core.wait:sliced": "gorilla.client.core.wait:with_long_poll",
    "gorilla.client.core.with_blocks": "gorilla.client.core.holder",
    "gorilla.client.core.with_blocks:HolderBase": (
        "gorilla.client.core.holder:HoldContextManagerBase"
    ),
    "gorilla.client.ending": "gorilla.client.core.hold",
    "gorilla.client.ending:HeldBase": "gorilla.client.core.hold:HoldBase",
    "gorilla.client.ending:Registered": "gorilla.client.core.hold:HoldRegistry",
    "gorilla.client.ending:WhatToHold": "gorilla.client.core.hold:HoldSpec",
    "gorilla.client.ending:Wishes": "gorilla.client.core.hold:HoldCallbacks",
    "gorilla.client.endpoints": "gorilla.client.core.retry",
    "gorilla.client.endpoints:Endpoints": "gorilla.client.core.retry:EndpointSelector",
    "gorilla.client.endpoints:KEYS_SPARED_S": (
        "gorilla.client.core.retry:OMIT_IDEMPOTENCY_KEYS_FOR_S"
    ),
    "gorilla.client.endpoints:PAUSE_S_MAX": "gorilla.client.core.retry:BACKOFF_S_MAX",
    "gorilla.client.endpoints:PAUSE_S_MIN": "gorilla.client.core.retry:BACKOFF_S_INITIAL",
    "gorilla.client.endpoints:PLACES_SPARED_S": (
        "gorilla.client.core.retry:OMIT_KEEP_PLACE_FIELD_FOR_S"
    ),
    "gorilla.client.entered": "gorilla.client.core.blocks",
    "gorilla.client.entered:Entered": "gorilla.client.core.blocks:HoldTable",
    "gorilla.client.errands": "gorilla.client.core.cleanup",
    "gorilla.client.errands:About": "gorilla.client.core.cleanup:LockKeys",
    "gorilla.client.errands:DOUBTS_MAX": "gorilla.client.core.cleanup:ENDED_HOLDS_MAX",
    "gorilla.client.errands:Doubts": "gorilla.client.core.cleanup:RemoteHolds",
    "gorilla.client.errands:ERRAND_S": "gorilla.client.core.cleanup:CLEANUP_TIMEOUT_S",
    "gorilla.client.errands:Errand": "gorilla.client.core.cleanup:JobCoroutine",
    "gorilla.client.errands:Errands": "gorilla.client.core.cleanup:CleanupRunner",
    "gorilla.client.errands:ErrandsLater": "gorilla.client._async.tasks:TaskCleanupRunner",
    "gorilla.client.errands:NUMBERS_MAX": "gorilla.client.core.cleanup:ENDED_HOLDS_MAX",
    "gorilla.client.errands:Numbers": "gorilla.client.core.cleanup:RemoteHolds",
    "gorilla.client.errands:about": "gorilla.client.core.cleanup:lock_keys",
    "gorilla.client.errands:undo": "gorilla.client.core.cleanup:undo_interrupted_call",
    "gorilla.client.events_async": "gorilla.client._async.calls",
    "gorilla.client.events_blocking": "gorilla.client._sync.calls",
    "gorilla.client.events_following": "gorilla.client.core.events",
    "gorilla.client.events_following:Following": "gorilla.client.core.events:EventWatch",
    "gorilla.client.events_following:SILENCE_S": "gorilla.client.core.events:STREAM_IDLE_TIMEOUT_S",
    "gorilla.client.events_reading": "gorilla.client.core.events",
    "gorilla.client.events_reading:RETRY_S_MAX": "gorilla.client.core.events:RECONNECT_DELAY_S_MAX",
    "gorilla.client.events_reading:Told": "gorilla.client.core.events:ServerEvent",
    "gorilla.client.events_reading:TooLargeError": "gorilla.client.core.events:EventTooLargeError",
    "gorilla.client.held": "gorilla.client.core.hold",
    "gorilla.client.held:GroupView": "gorilla.client.core.hold:HeldGroupView",
    "gorilla.client.held:HeldView": "gorilla.client.core.hold:HoldView",
    "gorilla.client.held:LockView": "gorilla.client.core.hold:HeldLockView",
    "gorilla.client.holding": "gorilla.client.core.lease",
    "gorilla.client.holding:EXTEND_AFTER": "gorilla.client.core.lease:EXTEND_AFTER_LEASE_FRACTION",
    "gorilla.client.holding:Standing": "gorilla.client.core.lease:LeaseState",
    "gorilla.client.http_aiohttp": "gorilla.client.transports.aiohttp",
    "gorilla.client.http_aiohttp:Attempt": "gorilla.client.transports.aiohttp:InFlightRequest",
    "gorilla.client.http_urllib3": "gorilla.client.transports.blocking",
    "gorilla.client.http_urllib3:CLOSED": "gorilla.client.transports.common:CLIENT_CLOSED_MESSAGE",
    "gorilla.client.http_urllib3:CONNECTIONS_KEPT": (
        "gorilla.client.transports.connections:IDLE_CONNECTIONS_MAX"
    ),
    "gorilla.client.keeping": "gorilla.client.core.extension",
    "gorilla.client.keeping:AGAIN_S": "gorilla.client.core.keeper:EXTENSION_RETRY_DELAY_S_MAX",
    "gorilla.client.keeping:ATTEMPTS": "gorilla.client.core.extension:ATTEMPTS_PER_LEASE",
    "gorilla.client.keeping:Extension": "gorilla.client.core.extension:HoldExtender",
    "gorilla.client.keeping:Keeper": "gorilla.client.core.keeper:LeaseKeeper",
    "gorilla.client.keeping_async": "gorilla.client._async.keeper",
    "gorilla.client.keeping_async:KeepingTask": "gorilla.client._async.keeper:TaskLeaseKeeper",
    "gorilla.client.keeping_async:SLICE_S": "gorilla.client.core.keeper:TICK_INTERVAL_S_MAX",
    "gorilla.client.keeping_async:STOPPED_S": "gorilla.client._async.keeper:JOIN_TIMEOUT_S",
    "gorilla.client.keeping_blocking": "gorilla.client.core.hold",
    "gorilla.client.keeping_blocking:KeepingThread": (
        "gorilla.client._sync.keeper:ThreadLeaseKeeper"
    ),
    "gorilla.client.keeping_blocking:SLICE_S": "gorilla.client.core.keeper:TICK_INTERVAL_S_MAX",
    "gorilla.client.keeping_blocking:STOPPED_S": "gorilla.client._sync.keeper:JOIN_TIMEOUT_S",
    "gorilla.client.keeping_blocking:TURN_S": "gorilla.client.core.hold:MUTEX_WAIT_S",
    "gorilla.client.kinds": "gorilla.client.core.extension",
    "gorilla.client.kinds:Group": "gorilla.client.core.extension:GroupCallBuilder",
    "gorilla.client.kinds:Kind": "gorilla.client.core.extension:HoldCallBuilder",
    "gorilla.client.kinds:Life": "gorilla.client.core.extension:SessionCallBuilder",
    "gorilla.client.kinds:OneLock": "gorilla.client.core.extension:SingleLockCallBuilder",
    "gorilla.client.lengths": "gorilla.values.durations",
    "gorilla.client.lengths:EXAMPLES": "gorilla.values.durations:DURATION_FORMAT_HINT",
    "gorilla.client.lengths:doubt_in": "gorilla.values.durations:find_ambiguity_hint",
    "gorilla.client.lengths:plain": "gorilla.values.durations:normalize_duration_text",
    "gorilla.client.lengths:seconds_of": "gorilla.values.durations:parse_duration_s",
    "gorilla.client.locks_async": "gorilla.client._async.locks",
    "gorilla.client.locks_blocking": "gorilla.client._sync.locks",
    "gorilla.client.making": "gorilla.client.core.runtime",
    "gorilla.client.making_async": "gorilla.client._async.factory",
    "gorilla.client.making_async:AsyncHolds": "gorilla.client._async.factory:AsyncHoldFactory",
    "gorilla.client.making_async:MakesAsyncLocks": "gorilla.client._async.factory:AsyncLockFactory",
    "gorilla.client.making_blocking": "gorilla.client._sync.factory",
    "gorilla.client.making_blocking:Holds": "gorilla.client._sync.factory:HoldFactory",
    "gorilla.client.making_blocking:MakesLocks": "gorilla.client._sync.factory:LockFactory",
    "gorilla.client.names": "gorilla.client.transports.dns",
    "gorilla.client.names:CONNECT_S_LEAST": "gorilla.client.transports.dns:CONNECT_TIMEOUT_S_MIN",
    "gorilla.client.names:Names": "gorilla.client.transports.dns:Resolver",
    "gorilla.client.names:Option": "gorilla.client.transports.dns:SocketOption",
    "gorilla.client.names:connected": "gorilla.client.transports.dns:connect",
    "gorilla.client.options": "gorilla.client.core.lock",
    "gorilla.client.options:ELECTIONS": "gorilla.client.core.lock:ELECTION_LOCK_PREFIX",
    "gorilla.client.options:ELECTION_S": "gorilla.client.core.lock:ELECTION_LEASE_S_DEFAULT",
    "gorilla.client.options:described": "gorilla.client.core.lock:parse_options",
    "gorilla.client.outer_holds:HOLDS_MAX": "gorilla.client.outer_holds:OUTER_HOLDS_MAX",
    "gorilla.client.outer_holds:VARIABLE": "gorilla.client.outer_holds:OUTER_HOLDS_VARIABLE",
    "gorilla.client.outer_holds:holds_of": "gorilla.client.outer_holds:filter_holds_by_resource",
    "gorilla.client.outer_holds:refuse_endless": (
        "gorilla.client.outer_holds:refuse_if_blocked_by_outer_hold"
    ),
    "gorilla.client.outer_holds:with_inner": "gorilla.client.outer_holds:encode_outer_holds",
    "gorilla.client.owners": "gorilla.client.core.owners",
    "gorilla.client.owners:Holding": "gorilla.client.core.owners:RegisteredHold",
    "gorilla.client.owners:Owners": "gorilla.client.core.owners:OwnerNameGenerator",
    "gorilla.client.owners:Registry": "gorilla.client.core.owners:ActiveHoldRegistry",
    "gorilla.client.paging": "gorilla.client.core.pages",
    "gorilla.client.paging:Cursor": "gorilla.client.core.pages:CursorPaginator",
    "gorilla.client.paging:Pages": "gorilla.client.core.pages:Paginator",
    "gorilla.client.paging:each": "gorilla.client.core.pages:iterate_items",
    "gorilla.client.patience": "gorilla.client.core.acquire",
    "gorilla.client.patience:PAUSE_S_MAX": "gorilla.client.core.wait:OUTAGE_BACKOFF_S_MAX",
    "gorilla.client.patience:Patience": "gorilla.client.core.acquire:LockAcquirer",
    "gorilla.client.patience:REPLACED_MAX": "gorilla.client.core.acquire:WAIT_RESTARTS_MAX",
    "gorilla.client.plain_async": "gorilla.client._async.calls",
    "gorilla.client.plain_blocking": "gorilla.client._sync.calls",
    "gorilla.client.ports": "gorilla.client.core.ports",
    "gorilla.client.ports:AnswerLost": "gorilla.client.core.ports:ResponseLost",
    "gorilla.client.ports:BODY_BYTES_MAX": "gorilla.client.core.ports:RESPONSE_BODY_BYTES_MAX",
    "gorilla.client.ports:CONNECT_S_MAX": "gorilla.client.core.ports:CONNECT_TIMEOUT_S",
    "gorilla.client.ports:HttpAnswer": "gorilla.client.core.ports:HttpResponse",
    "gorilla.client.ports:Opened": "gorilla.client.core.ports:OpenedStream",
    "gorilla.client.reasons": "gorilla.client.transports.common",
    "gorilla.client.reasons:reason_of": "gorilla.client.transports.common:describe_failure",
    "gorilla.client.refusals": "gorilla.client.core.refusals",
    "gorilla.client.refusals:KINDS": "gorilla.client.core.refusals:ERROR_CLASSES",
    "gorilla.client.refusals:UNEXPECTED": "gorilla.client.core.refusals:UNEXPECTED_RESPONSE_CODE",
    "gorilla.client.refusals:raised": "gorilla.client.core.refusals:make_error",
    "gorilla.client.refusals:refusal_of": "gorilla.client.core.refusals:parse_refusal",
    "gorilla.client.refusals:stranger": (
        "gorilla.client.core.refusals:describe_non_gorilla_response"
    ),
    "gorilla.client.session_life": "gorilla.client.core.session",
    "gorilla.client.session_life:WantedSession": "gorilla.client.core.session:SessionSpec",
    "gorilla.client.settings:ATTEMPT_S": "gorilla.client.settings:ATTEMPT_TIMEOUT_S_DEFAULT",
    "gorilla.client.settings:DEADLINE_S": "gorilla.client.settings:DEADLINE_S_DEFAULT",
    "gorilla.client.settings:SECRETS": "gorilla.client.settings:SECRET_FIELDS",
    "gorilla.client.settings:VARIABLES": "gorilla.client.settings:ENVIRONMENT_VARIABLES",
    "gorilla.client.settings:WAIT_SLICE_S": "gorilla.client.settings:LONG_POLL_S_DEFAULT",
    "gorilla.client.settings:endpoint_of": "gorilla.client.settings:validate_endpoint",
    "gorilla.client.settings:endpoints_of": "gorilla.client.settings:split_endpoints",
    "gorilla.client.settings:own_name": "gorilla.client.settings:default_client_name",
    "gorilla.client.settings:root_of": "gorilla.client.settings:api_base_url",
    "gorilla.client.settings:settings_of": "gorilla.client.settings:build_settings",
    "gorilla.client.slices": "gorilla.client.core.wait",
    "gorilla.client.slices:AT_ONCE": "gorilla.client.core.wait:NO_WAIT",
    "gorilla.client.slices:KEEP_PLACE": "gorilla.client.core.wait:KEEP_PLACE_FIELD",
    "gorilla.client.slices:SLICE_S_MIN": "gorilla.client.core.wait:LONG_POLL_S_MIN",
    "gorilla.client.slices:Slice": "gorilla.client.core.wait:LongPoll",
    "gorilla.client.slices:Slices": "gorilla.client.core.wait:LongPolls",
    "gorilla.client.slices:WAITED_S": "gorilla.client.core.wait:WAIT_END_TOLERANCE_S",
    "gorilla.client.slices:WAIT_S": "gorilla.client.core.wait:WAIT_S_MAX",
    "gorilla.client.slices:acquire": "gorilla.client.core.wait:acquire_by_long_polls",
    "gorilla.client.slices:ask": "gorilla.client.core.wait:send_long_poll",
    "gorilla.client.slices:sliced": "gorilla.client.core.wait:with_long_poll",
    "gorilla.client.taking": "gorilla.client.core.extension",
    "gorilla.client.taking:HEARD_S": "gorilla.client.core.acquire:ASSUME_QUEUED_AFTER_S",
    "gorilla.client.taking:LOOK_AGAIN_S": "gorilla.client.core.acquire:GRANT_PROBE_INTERVAL_S",
    "gorilla.client.taking:RELEASE_S": "gorilla.client.core.extension:RELEASE_TIMEOUT_S",
    "gorilla.client.taking:UNDONE_S": "gorilla.client.core.wait:GRANT_PROBE_LEASE_S_MAX",
    "gorilla.client.taking:WAITED_SHARE": "gorilla.client.core.acquire:SLOW_GRANT_LEASE_FRACTION",
    "gorilla.client.taking:Wanted": "gorilla.client.core.acquire:LockSpec",
    "gorilla.client.transport": "gorilla.client.transports.common",
    "gorilla.client.transport:DEAD": "gorilla.client.transports.common:NODE_DEAD_MESSAGE",
    "gorilla.client.transport:KEPT_S": "gorilla.client.transports.common:IDLE_TIMEOUT_S",
    "gorilla.client.transport:PROBED_WAIT_S": (
        "gorilla.client.transports.common:LIVENESS_PROBE_WAIT_THRESHOLD_S"
    ),
    "gorilla.client.transport:PROBES_FAILED": "gorilla.client.transports.common:FAILED_PROBES_MAX",
    "gorilla.client.transport:PROBE_AGAIN_S": (
        "gorilla.client.transports.common:PROBE_RETRY_DELAY_S"
    ),
    "gorilla.client.transport:PROBE_EVERY_S": "gorilla.client.transports.common:PROBE_INTERVAL_S",
    "gorilla.client.transport:PROBE_S": "gorilla.client.transports.common:PROBE_TIMEOUT_S",
    "gorilla.client.transport:Place": "gorilla.client.transports.common:EndpointUrl",
    "gorilla.client.transport:headers_of": "gorilla.client.transports.common:build_headers",
    "gorilla.client.transport:place_of": "gorilla.client.transports.common:split_endpoint",
    "gorilla.client.transport:tls_of": "gorilla.client.transports.tls:make_tls_context",
    "gorilla.client.transport:until_dead": "gorilla.client.transports.common:probe_until_dead",
    "gorilla.client.transports.aiohttp:Attempt": (
        "gorilla.client.transports.aiohttp:InFlightRequest"
    ),
    "gorilla.client.transports.common:DEAD": "gorilla.client.transports.common:NODE_DEAD_MESSAGE",
    "gorilla.client.transports.common:KEPT_S": "gorilla.client.transports.common:IDLE_TIMEOUT_S",
    "gorilla.client.transports.common:PROBED_WAIT_S": (
        "gorilla.client.transports.common:LIVENESS_PROBE_WAIT_THRESHOLD_S"
    ),
    "gorilla.client.transports.common:PROBES_FAILED": (
        "gorilla.client.transports.common:FAILED_PROBES_MAX"
    ),
    "gorilla.client.transports.common:PROBE_AGAIN_S": (
        "gorilla.client.transports.common:PROBE_RETRY_DELAY_S"
    ),
    "gorilla.client.transports.common:PROBE_EVERY_S": (
        "gorilla.client.transports.common:PROBE_INTERVAL_S"
    ),
    "gorilla.client.transports.common:PROBE_S": "gorilla.client.transports.common:PROBE_TIMEOUT_S",
    "gorilla.client.transports.common:Place": "gorilla.client.transports.common:EndpointUrl",
    "gorilla.client.transports.common:headers_of": "gorilla.client.transports.common:build_headers",
    "gorilla.client.transports.common:place_of": "gorilla.client.transports.common:split_endpoint",
    "gorilla.client.transports.common:tls_of": "gorilla.client.transports.tls:make_tls_context",
    "gorilla.client.transports.common:until_dead": (
        "gorilla.client.transports.common:probe_until_dead"
    ),
    "gorilla.client.transports.connections:Attempt": (
        "gorilla.client.transports.blocking:InFlightRequest"
    ),
    "gorilla.client.transports.connections:Pool": (
        "gorilla.client.transports.connections:ConnectionPool"
    ),
    "gorilla.client.transports.connections:TlsPool": (
        "gorilla.client.transports.connections:ConnectionPool"
    ),
    "gorilla.client.transports.dns:CONNECT_S_LEAST": (
        "gorilla.client.transports.dns:CONNECT_TIMEOUT_S_MIN"
    ),
    "gorilla.client.transports.dns:Names": "gorilla.client.transports.dns:Resolver",
    "gorilla.client.transports.dns:Option": "gorilla.client.transports.dns:SocketOption",
    "gorilla.client.transports.dns:connected": "gorilla.client.transports.dns:connect",
    "gorilla.client.transports.id_token": "gorilla.client.transports.tokens",
    "gorilla.client.transports.id_token:ANSWER_BYTES_MAX": (
        "gorilla.client.transports.tokens:RESPONSE_BYTES_MAX"
    ),
    "gorilla.client.transports.reasons": "gorilla.client.transports.common",
    "gorilla.client.transports.reasons:reason_of": (
        "gorilla.client.transports.common:describe_failure"
    ),
    "gorilla.client.transports.tls_files": "gorilla.client.transports.tls",
    "gorilla.client.transports.tokens:AGAIN_S": (
        "gorilla.client.transports.tokens:FETCH_RETRY_DELAY_S"
    ),
    "gorilla.client.transports.tokens:AUDIENCE": (
        "gorilla.client.transports.tokens:OIDC_AUDIENCE_DEFAULT"
    ),
    "gorilla.client.transports.tokens:FILE_BYTES_MAX": "gorilla.values.files:FILE_BYTES_MAX",
    "gorilla.client.transports.tokens:FileTokens": (
        "gorilla.client.transports.tokens:FileTokenSource"
    ),
    "gorilla.client.transports.tokens:LIFETIME_S": (
        "gorilla.client.transports.tokens:LIFETIME_S_DEFAULT"
    ),
    "gorilla.client.transports.tokens:LOOK_EVERY_S": (
        "gorilla.client.transports.tokens:TOKEN_FILE_REREAD_INTERVAL_S"
    ),
    "gorilla.client.transports.tokens:MOUNTED_FILE": (
        "gorilla.client.transports.tokens:KUBERNETES_CREDENTIAL_PATH"
    ),
    "gorilla.client.transports.tokens:RUNNER_VARIABLE": (
        "gorilla.client.transports.tokens:CI_OIDC_URL_VARIABLE"
    ),
    "gorilla.client.transports.tokens:RunnerTokens": (
        "gorilla.client.transports.tokens:CiRunnerTokenSource"
    ),
    "gorilla.client.transports.tokens:proving": (
        "gorilla.client.transports.tokens:wrap_io_with_tokens"
    ),
    "gorilla.client.transports.traces": "gorilla.client.transports.common",
    "gorilla.client.transports.traces:add_trace": (
        "gorilla.client.transports.common:add_trace_headers"
    ),
    "gorilla.client.transports.urllib3": "gorilla.client.transports.blocking",
    "gorilla.client.transports.urllib3:CLOSED": (
        "gorilla.client.transports.common:CLIENT_CLOSED_MESSAGE"
    ),
    "gorilla.client.transports.urllib3:CONNECTIONS_KEPT": (
        "gorilla.client.transports.connections:IDLE_CONNECTIONS_MAX"
    ),
    "gorilla.wire.access:digest_of": "gorilla.wire.access:parse_token_digest",
    "gorilla.wire.access:given_token_name_of": "gorilla.wire.access:parse_token_name",
    "gorilla.wire.access:grants_of": "gorilla.wire.access:parse_grants",
    "gorilla.wire.access:token_name_of": "gorilla.wire.access:validate_token_name",
    "gorilla.wire.asking": "gorilla.wire.lock_requests",
    "gorilla.wire.asking:AskedSeconds": "gorilla.wire.lock_requests:RequestedSeconds",
    "gorilla.wire.asking:KeepPlace": "gorilla.wire.lock_requests:KeepPlaceSeconds",
    "gorilla.wire.asking:Wait": "gorilla.wire.lock_requests:WaitSeconds",
    "gorilla.wire.astray": "gorilla.wire.misplaced_query",
    "gorilla.wire.bodies:CheckBody": "gorilla.wire.cluster:CheckBody",
    "gorilla.wire.bodies:ClusterBody": "gorilla.wire.cluster:ClusterBody",
    "gorilla.wire.bodies:HealthBody": "gorilla.wire.cluster:HealthBody",
    "gorilla.wire.bodies:HistoryHealthBody": "gorilla.wire.cluster:HistoryHealthBody",
    "gorilla.wire.bodies:LeaderBody": "gorilla.wire.cluster:LeaderBody",
    "gorilla.wire.bodies:Limit": "gorilla.wire.bodies:HolderLimit",
    "gorilla.wire.bodies:MemberBody": "gorilla.wire.cluster:MemberBody",
    "gorilla.wire.bodies:Mode": "gorilla.wire.bodies:LockMode",
    "gorilla.wire.bodies:ReadyBody": "gorilla.wire.cluster:ReadyBody",
    "gorilla.wire.bodies:SnapshotBody": "gorilla.wire.cluster:SnapshotBody",
    "gorilla.wire.bodies:SnapshotHealthBody": "gorilla.wire.cluster:SnapshotHealthBody",
    "gorilla.wire.bodies:SnapshotListBody": "gorilla.wire.cluster:SnapshotListBody",
    "gorilla.wire.events:Limit": "gorilla.wire.events:HolderLimit",
    "gorilla.wire.events:Mode": "gorilla.wire.events:LockMode",
    "gorilla.wire.events:event_number_of": "gorilla.wire.events:parse_event_number",
    "gorilla.wire.events:types_of": "gorilla.wire.events:parse_event_types",
    "gorilla.wire.exposure": "gorilla.wire.cluster",
    "gorilla.wire.exposure:Mode": "gorilla.wire.cluster:AccessMode",
    "gorilla.wire.fields:Body": "gorilla.wire.fields:JsonBodyParser",
    "gorilla.wire.fields:Errors": "gorilla.wire.fields:ValidationErrors",
    "gorilla.wire.fields:Query": "gorilla.wire.fields:QueryParser",
    "gorilla.wire.fields:bool_of": "gorilla.wire.fields:parse_json_bool",
    "gorilla.wire.fields:each_of": "gorilla.wire.fields:validate_each",
    "gorilla.wire.fields:int_of": "gorilla.wire.fields:json_int_rule",
    "gorilla.wire.fields:kept_place_ms_of": "gorilla.wire.fields:parse_keep_place_ms",
    "gorilla.wire.fields:metadata_of": "gorilla.wire.fields:parse_metadata",
    "gorilla.wire.fields:name_of": "gorilla.wire.fields:validate_name_text",
    "gorilla.wire.fields:optional_owner_of": "gorilla.wire.fields:parse_optional_owner",
    "gorilla.wire.fields:owner_of": "gorilla.wire.fields:parse_owner_field",
    "gorilla.wire.fields:prefix_of": "gorilla.wire.fields:validate_prefix_text",
    "gorilla.wire.fields:printable": "gorilla.wire.fields:validate_printable",
    "gorilla.wire.fields:string_of": "gorilla.wire.fields:parse_json_string",
    "gorilla.wire.fields:text_of": "gorilla.wire.fields:parse_free_text",
    "gorilla.wire.fields:timeout_ms_of": "gorilla.wire.fields:parse_timeout_ms",
    "gorilla.wire.fields:wait_ms_of": "gorilla.wire.fields:parse_wait_ms",
    "gorilla.wire.history:PLACE_PATTERN": "gorilla.wire.history:CURSOR_PATTERN",
    "gorilla.wire.history:cursor_of": "gorilla.wire.history:format_history_cursor",
    "gorilla.wire.history:instant_of": "gorilla.wire.history:parse_timestamp_ms",
    "gorilla.wire.history:place_of": "gorilla.wire.history:parse_history_cursor",
    "gorilla.wire.idempotency:HEADER": "gorilla.wire.idempotency:IDEMPOTENCY_KEY_HEADER",
    "gorilla.wire.idempotency:fingerprint_of": "gorilla.api.fingerprints:fingerprint_request",
    "gorilla.wire.idempotency:key_of": "gorilla.wire.idempotency:validate_idempotency_key",
    "gorilla.wire.lock_requests:AskedSeconds": "gorilla.wire.lock_requests:RequestedSeconds",
    "gorilla.wire.lock_requests:KeepPlace": "gorilla.wire.lock_requests:KeepPlaceSeconds",
    "gorilla.wire.lock_requests:Wait": "gorilla.wire.lock_requests:WaitSeconds",
    "gorilla.wire.lock_requests:fencing_number_of": (
        "gorilla.wire.lock_requests:parse_fencing_token_text"
    ),
    "gorilla.wire.lock_requests:fencing_token_of": "gorilla.wire.lock_requests:parse_fencing_token",
    "gorilla.wire.lock_requests:limit_of": "gorilla.wire.lock_requests:parse_holder_limit",
    "gorilla.wire.lock_requests:mode_of": "gorilla.wire.lock_requests:parse_lock_mode",
    "gorilla.wire.lock_requests:resources_of": "gorilla.wire.lock_requests:parse_resources",
    "gorilla.wire.lock_requests:session_of": "gorilla.wire.lock_requests:parse_session_id",
    "gorilla.wire.lock_requests:slots_of": "gorilla.wire.lock_requests:compute_slots",
    "gorilla.wire.looking": "gorilla.wire.lock_views",
    "gorilla.wire.membership:address_of": "gorilla.api.routes.membership:parse_member_address",
    "gorilla.wire.membership:flag_of": "gorilla.wire.membership:parse_query_flag",
    "gorilla.wire.membership:member_key_of": "gorilla.wire.membership:parse_member_key",
    "gorilla.wire.membership:member_name_of": "gorilla.wire.membership:parse_member_name",
    "gorilla.wire.membership:optional_address_of": (
        "gorilla.api.routes.membership:parse_member_address"
    ),
    "gorilla.wire.membership:seconds_of": "gorilla.wire.membership:seconds_rule",
    "gorilla.wire.misplaced_query:beside_query": (
        "gorilla.wire.misplaced_query:body_parser_for_query"
    ),
    "gorilla.wire.names:composed": "gorilla.wire.names:to_nfc",
    "gorilla.wire.names:spellings": "gorilla.wire.names:unicode_spellings",
    "gorilla.wire.operations:operations_of": "gorilla.wire.operations:split_operations",
    "gorilla.wire.policies:Holders": "gorilla.wire.policies:HolderLimit",
    "gorilla.wire.policies:owner_or_prefix_of": "gorilla.wire.policies:validate_owner_pattern",
    "gorilla.wire.policies:owners_of": "gorilla.wire.policies:parse_policy_owners",
    "gorilla.wire.times:milliseconds_of": "gorilla.wire.times:datetime_to_ms",
    "gorilla.wire.times:seconds": "gorilla.wire.times:ms_to_seconds",
    "gorilla.wire.times:timestamp": "gorilla.wire.times:format_timestamp",
    "gorilla.wire.times:timestamp_of": "gorilla.wire.times:datetime_to_timestamp",
}


def find_moved_spec(module: str) -> ModuleSpec | None:
    """Return the import spec of a moved module, or None if no such module ever existed."""
    if module not in MOVED and not _moved_names(module):
        return None
    is_package = any(old.startswith(f"{module}.") for old in MOVED)
    return ModuleSpec(module, _MovedModuleLoader(), is_package=is_package)  # type: ignore[arg-type] # no ABC


def resolve_moved_attribute(module: str, name: str) -> object:
    """Return the object that ``module`` exported as ``name`` in an earlier release.

    Raises:
        AttributeError: The module never had that name.

    """
    if name == "__all__":
        return _public_names(module)
    with contextlib.suppress(AttributeError):
        return getattr(*_locate_moved_name(module, name))
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _moved_names(module: str) -> list[str]:
    return [old.partition(":")[2] for old in MOVED if old.startswith(f"{module}:")]


def _locate_moved_name(module: str, name: str) -> tuple[ModuleType, str]:
    new = MOVED.get(f"{module}:{name}") or MOVED.get(module)
    if new is None:
        raise AttributeError(name)
    new_module, _, new_name = new.partition(":")
    return importlib.import_module(new_module), new_name or name


def _public_names(module: str) -> list[str]:
    """Return the names that ``import *`` imports from ``module``."""
    names = set(vars(sys.modules[module]))
    if module in MOVED:
        new = importlib.import_module(MOVED[module])
        names.update(getattr(new, "__all__", vars(new)))
    for name in _moved_names(module):
        # The name may have moved to a package whose extra is not installed.
        with contextlib.suppress(ModuleNotFoundError):
            _locate_moved_name(module, name)
            names.add(name)
    return sorted(name for name in names if not name.startswith("_"))


class _MovedModule(ModuleType):
    """Stands in for a moved module. Assignments are forwarded, so that ``mock.patch`` works."""

    @override
    def __setattr__(self, name: str, value: object) -> None:
        if self._should_forward(name):
            setattr(*_locate_moved_name(self.__name__, name), value)
        else:
            super().__setattr__(name, value)

    @override
    def __delattr__(self, name: str) -> None:
        if self._should_forward(name):
            delattr(*_locate_moved_name(self.__name__, name))
        else:
            super().__delattr__(name)

    def _should_forward(self, name: str) -> bool:
        module = self.__name__
        is_own = name.startswith("__") or f"{module}.{name}" in sys.modules
        return not is_own and (module in MOVED or f"{module}:{name}" in MOVED)


class _MovedModuleLoader:
    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _MovedModule(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        if name in MOVED:
            importlib.import_module(MOVED[name])  # a missing extra must fail the import
        vars(module)["__dir__"] = lambda: _public_names(name)
        keep_old_names(name)
