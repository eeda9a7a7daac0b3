/* Has the wallet in this browser sign the payment or the decision that the page shows (EIP-712), and sends the form with the signature. */
(() => {
  "use strict";

  const form = document.getElementById("sign");
  const said = document.getElementById("said");
  const wallet = window.ethereum;
  const say = (text) => { said.textContent = text; };

  if (!wallet) {
    say(`No wallet was found in this browser. Install one that holds your key, or use the command ${form.dataset.command || "tallystick pay"}.`);
    return;
  }
  say("");

  /* Wallets sign only for the chain that they are on. One that does not know ours says so itself. */
  async function choose(chainId) {
    if (await wallet.request({ method: "eth_chainId" }) === chainId) return;
    await wallet.request({ method: "wallet_switchEthereumChain", params: [{ chainId }] });
  }

  form.addEventListener("submit", async (event) => {
    if (form.elements.signature.value) return;
    event.preventDefault();
    const button = form.querySelector("button");
    button.disabled = true;
    try {
      say("Look at your wallet.");
      const [address] = await wallet.request({ method: "eth_requestAccounts" });
      await choose(form.dataset.chain);
      form.elements.signature.value = await wallet.request({
        method: "eth_signTypedData_v4",
        params: [address, form.dataset.typed],
      });
      say("Signed. It is on its way.");
      form.requestSubmit();
    } catch (error) {
      const unknown = error && error.code === 4902;
      say(unknown
        ? `Your wallet does not know this network. Add it there: chain id ${Number(form.dataset.chain)}, and the address of the bank’s tallystick web3 run.`
        : `Nothing was signed: ${(error && error.message) || error}`);
      button.disabled = false;
    }
  });
})();
