"""The seed of the tests that draw at random. It is fixed, unless a search asks for another one."""

import os

import hypothesis.core
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

FIXED_SEED = 1
SEED = int(os.environ.get("GORILLA_TEST_SEED") or FIXED_SEED)
IS_SEARCH = SEED != FIXED_SEED


def seed_hypothesis() -> None:
    """Make a property test's examples depend only on the test and on the seed."""
    if IS_SEARCH:
        hypothesis.core.global_force_seed = SEED
    # Hypothesis mixes in constants from the modules that happen to be loaded, which depend on the
    # tests that a worker has run before. It has no setting for this.
    providers._get_local_constants = Constants
