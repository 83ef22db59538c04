"""Tags the wheel as it is built, because a later change would compress the binary again."""

import os

from hatchling.builders.hooks.plugin import interface  # type: ignore[import-not-found]


class PlatformTag(interface.BuildHookInterface):  # type: ignore[misc]
    def initialize(self, version: str, build_data: dict[str, object]) -> None:
        build_data["tag"] = f"py3-none-{os.environ['ONCEGATE_PLATFORM']}"
