"""A clock that moves only when a test moves it."""


class ManualClock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s
