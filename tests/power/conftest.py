import os
import random

import pytest

from rig.volume import FILE_SYSTEMS


@pytest.fixture(params=FILE_SYSTEMS)
def file_system(request):
    return request.param


@pytest.fixture
def chance(request):
    """A test makes the same choices for a seed, whichever other tests run."""
    return random.Random(f"{os.environ['LOCKGATE_POWER_SEED']} {request.node.name}")
